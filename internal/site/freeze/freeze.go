// Package freeze stops processes where they are, and lets them go on later: those of a task that is parked, or of an
// engine that sleeps. It costs what they are, and the copying of the GPU memory that they hold.
package freeze

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// Processes are frozen together.
type Processes struct {
	List func() []int // those that live now, parents before their children

	// Checkpoint is the command that moves what a process holds of GPUs to main memory, with the arguments of NVIDIA's
	// cuda-checkpoint. Without one it stays where it is.
	Checkpoint []string
	GPUs       int           // that the processes have
	Deadline   time.Duration // replaces the deadlines of the checkpoint command; for tests
}

// ErrNone says that there was nothing to freeze.
var ErrNone = errors.New("found no process to suspend: all have exited, or this system has no /proc")

// ErrElsewhere says that processes cannot go on on other GPUs than they had. They are frozen still.
var ErrElsewhere = errors.New("the task can only resume on the GPUs that it was parked on")

// Freeze gives every process SIGSTOP, until none runs any more. That they are stopped is the kernel's knowledge, and
// outlives whoever did it. What each holds of GPUs is moved to main memory first: all are locked, then each is
// checkpointed. On an error all run as before.
func (p Processes) Freeze(ctx context.Context) error {
	if err := p.checkpoint(ctx); err != nil {
		return err
	}
	err := p.Stop(ctx)
	if err == nil || errors.Is(err, ErrNone) {
		return err
	}
	return errors.Join(err, p.Undo(ctx))
}

// Stop is Freeze for processes that hold no GPU memory. On an error those that have stopped stay so.
func (p Processes) Stop(ctx context.Context) error {
	var err error
	clean := 0 // looks in a row that found nobody running: a process may have forked, and ended, between two
	for range 1000 {
		running := p.stop()
		if clean++; running > 0 {
			clean = 0
		}
		if clean == 2 {
			if len(p.List()) == 0 {
				return ErrNone
			}
			return nil
		}
		if err = ctx.Err(); err != nil {
			break
		}
		if running > 0 {
			time.Sleep(time.Millisecond) // a signal takes a moment
		}
	}
	return errors.Join(errors.New("some of its processes do not stop"), err)
}

// Undo lets frozen processes run again on their own GPUs, even if ctx is cancelled.
func (p Processes) Undo(ctx context.Context) error {
	rollback, done := rollbackContext(ctx)
	defer done()
	return p.Thaw(rollback, nil, nil)
}

// stop tells every process to stop and returns how many ran still. A process that waits for its child to execute a
// program (vfork: shells and Python start programs so) cannot stop before that has; so the child, if it was stopped
// first, goes on for a moment.
func (p Processes) stop() (running int) {
	all := p.List()
	waits := map[string]bool{}
	for _, pid := range all {
		switch st := proc.Stat(pid); {
		case len(st) < 2 || slices.Contains([]string{"T", "t", "Z", "X"}, st[0]):
			continue
		case st[0] == "D":
			waits[strconv.Itoa(pid)] = true
		}
		running++
		proc.Signal(syscall.SIGSTOP, pid)
	}
	for _, pid := range all {
		if st := proc.Stat(pid); len(st) > 1 && st[0] == "T" && waits[st[1]] {
			proc.Signal(syscall.SIGCONT, pid)
		}
	}
	return running
}

// Thaw lets all go on, the youngest first, so that no parent sees a child that is stopped. What they have of GPU memory
// in main memory is moved back; onto the devices given, where was names others that they had.
func (p Processes) Thaw(ctx context.Context, was, devices []string) error {
	all := p.List()
	slices.Reverse(all)
	proc.Signal(syscall.SIGCONT, all...)
	return p.restore(ctx, deviceMap(was, devices))
}
