package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// shutdownCommand makes the shim's command call Shutdown. The unit gpupool-tasks.service names it.
const shutdownCommand = "shutdown"

// defaultGrace is the grace period at shutdown of a member whose launch names none.
const defaultGrace = 10 * time.Second

// shutdownMargin is the time beyond its grace period that a member gets to be killed and cleaned up.
const shutdownMargin = time.Minute

// Running returns the process ID of the shim of each member that runs under a runner's directory.
func Running(root string) (map[runner.ID]int, error) {
	entries, err := os.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	shims := map[runner.ID]int{}
	for _, e := range entries {
		if id, ok := runner.ParseID(e.Name()); ok {
			if pid := protocol.DirOf(root, id).ShimPID(); pid > 0 {
				shims[id] = pid
			}
		}
	}
	return shims, nil
}

// Shutdown preempts all members under a runner's directory, and returns how many once they have ended.
// Each gets its signal and its grace period, and the next server requeues it. No server may be running.
func Shutdown(ctx context.Context, root string) (int, error) {
	shims, err := Running(root)
	if err != nil {
		return 0, err
	}
	longest := defaultGrace
	for id, pid := range shims { // order: all are signalled at once
		var l protocol.Launch
		_, _ = protocol.DirOf(root, id).Read(protocol.FileSpec, &l) // The shim has its own copy.
		longest = max(longest, l.Spec.Grace)
		if err := syscall.Kill(pid, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
			return 0, fmt.Errorf("cannot signal the shim of task %d: %w", id.Task, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, longest+shutdownMargin)
	defer cancel()
	for id := range shims { // order: all must end
		for protocol.DirOf(root, id).ShimPID() > 0 {
			if ctx.Err() != nil {
				return 0, fmt.Errorf("task %d has not ended, and may be stuck in a driver or a file system: %w", id.Task, ctx.Err())
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return len(shims), nil
}

func shutdownMain(root string) int {
	n, err := Shutdown(context.Background(), root)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Fprintf(os.Stderr, "tasks preempted for the shutdown: %d\n", n)
	return 0
}

// shutdownRequest is how a member is stopped when its machine goes down: as for any preemption.
func shutdownRequest(s runner.Spec) protocol.StopRequest {
	return protocol.StopRequest{Kill: time.Now().Add(cmp.Or(s.Grace, defaultGrace)), Signal: s.Signal}
}
