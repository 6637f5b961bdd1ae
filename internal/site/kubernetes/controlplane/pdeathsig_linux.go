package controlplane

import "syscall"

// killWithParent has the kernel kill a child when its parent exits, so a killed test leaves no server behind.
func killWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
