//go:build !linux

package ray

import "syscall"

// ownProcessGroup starts a child in its own process group.
func ownProcessGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
