package ray

import "syscall"

// ownProcessGroup starts a child in its own process group, and has the kernel kill it if this process dies.
func ownProcessGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
