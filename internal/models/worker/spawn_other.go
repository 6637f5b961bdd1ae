//go:build !linux

package worker

import "os/exec"

func spawn(cmd *exec.Cmd) error { return cmd.Start() }

func blockSIGTERM() error { return nil }
