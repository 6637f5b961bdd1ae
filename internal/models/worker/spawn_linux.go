package worker

import (
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// spawn starts an engine from a thread of people.As, to be killed when that ends. Preemption sends SIGTERM to every
// process of the task; engines have it blocked, so that they can finish their requests within the grace period.
func spawn(cmd *exec.Cmd) error {
	var term unix.Sigset_t
	term.Val[0] = 1 << (uint(unix.SIGTERM) - 1)
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &term, nil); err != nil {
		return err
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd.Start()
}
