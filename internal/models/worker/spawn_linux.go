package worker

import (
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// spawn starts an engine. Call it within people.As: the engine is killed when the calling OS thread exits. Preemption
// sends SIGTERM to every process of the task, so engines start with it blocked and can finish their requests within the
// grace period.
func spawn(cmd *exec.Cmd) error {
	if err := blockSIGTERM(); err != nil {
		return err
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd.Start()
}

// blockSIGTERM blocks the signal in this thread, and in the programs that it starts.
func blockSIGTERM() error {
	var term unix.Sigset_t
	term.Val[0] = 1 << (uint(unix.SIGTERM) - 1)
	return unix.PthreadSigmask(unix.SIG_BLOCK, &term, nil)
}
