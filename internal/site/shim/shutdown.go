package shim

import (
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

// shutdownCommand is the subcommand that calls Shutdown. The systemd unit gpupool-tasks.service runs it.
const shutdownCommand = "shutdown"

// defaultGrace is the grace period at host shutdown for a task that does not set one.
const defaultGrace = 10 * time.Second

// shutdownMargin is the time beyond its grace period that a member gets to be killed and cleaned up.
const shutdownMargin = time.Minute

// Shutdown preempts all task members under a runner's directory by signalling their shims (supervisor processes). It
// waits until they have ended, and returns their number. Each gets its stop signal and its grace period, and is
// requeued when the server next starts. The server must not be running.
func Shutdown(ctx context.Context, root string) (int, error) {
	ids, err := runner.IDsIn(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	var running []runner.ID
	longest := defaultGrace
	for _, id := range ids {
		dir := protocol.DirOf(root, id)
		pid := dir.ShimPID()
		if pid <= 0 {
			continue
		}
		var l protocol.Launch
		_ = dir.Read(protocol.FileSpec, &l) // Only the grace period is needed; on error, assume the default.
		running = append(running, id)
		longest = max(longest, l.Spec.Grace)
		if err := syscall.Kill(pid, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
			return 0, fmt.Errorf("cannot signal the shim of task %d: %w", id.Task, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, longest+shutdownMargin)
	defer cancel()
	for _, id := range running {
		for protocol.DirOf(root, id).ShimPID() > 0 {
			if ctx.Err() != nil {
				return 0, fmt.Errorf("task %d has not ended, and may be stuck in a driver or a file system: %w", id.Task, ctx.Err())
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return len(running), nil
}

func runShutdown(root string) error {
	n, err := Shutdown(context.Background(), root)
	if err == nil {
		fmt.Fprintf(os.Stderr, "tasks preempted for the shutdown: %d\n", n)
	}
	return err
}
