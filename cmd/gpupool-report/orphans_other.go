//go:build !linux

package main

func adoptOrphans() {} // No task is started without NVIDIA's driver.
