//go:build !linux

package controlplane

import "syscall"

func killWithParent() *syscall.SysProcAttr { return nil }
