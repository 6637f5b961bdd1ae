package freeze

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// ErrStopping is the cause with which to cancel a Freeze or Thaw whose processes are about to be ended.
// It kills a running checkpoint command at once. Any other cancellation lets the command finish, because
// an interrupted copy can leave a process unusable.
var ErrStopping = errors.New("the task is being stopped")

// Deadlines of the checkpoint command. Driver calls are known to hang (NVIDIA/cuda-checkpoint issues 30
// and 45).
const (
	callDeadline  = 45 * time.Second // above the 30 s for which a lock waits for running kernels
	copyDeadline  = 5 * time.Minute  // 192 GiB at a quarter of the published 2.6 GB/s
	shutdownWait  = time.Minute      // for a command that is running when the server stops
	rollbackGrace = 3 * time.Second  // for the rollback of a task that is being stopped
)

func (p Processes) runAction(ctx context.Context, pid int, action string, extraArgs ...string) error {
	deadline := callDeadline
	if action == protocol.Checkpoint || action == protocol.Restore {
		deadline = copyDeadline
	}
	_, err := p.run(ctx, deadline, append([]string{"--action", action, "--pid", strconv.Itoa(pid)}, extraArgs...)...)
	return err
}

// stateOf returns a process's checkpoint state. The command exits with an error for a process that does not use CUDA;
// that is reported as gpuNone. stateOf fails if the command cannot run, crashes, refuses or hangs.
func (p Processes) stateOf(ctx context.Context, pid int) (string, error) {
	out, err := p.run(ctx, callDeadline, "--get-state", "--pid", strconv.Itoa(pid))
	// Any exit code but these three means that the process does not use CUDA. -1 means that a signal killed the command.
	if x, exited := errors.AsType[*exec.ExitError](err); exited &&
		!slices.Contains([]int{-1, protocol.ExitUsage, protocol.ExitRefused}, x.ExitCode()) {
		return gpuNone, nil
	}
	return out, err
}

// run runs the checkpoint command and returns its output.
func (p Processes) run(ctx context.Context, deadline time.Duration, args ...string) (string, error) {
	if p.Deadline > 0 {
		deadline = p.Deadline
	}
	cmd := exec.Command(p.CheckpointCommand[0], slices.Concat(p.CheckpointCommand[1:], args)...) //nolint:noctx // await ends it
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.WaitDelay = time.Second
	name := p.CheckpointCommand[0] + " " + strings.Join(args, " ")
	err := context.Cause(ctx)
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	exited, err := await(ctx, cmd, deadline)
	if !exited {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	output := strings.TrimSpace(strings.ToValidUTF8(out.String(), "?"))
	if err != nil {
		output, _, _ = strings.Cut(output, "\n\n") // Omit the stack traces of a crash.
		return "", fmt.Errorf("%s: %w: %s", name, err, output)
	}
	return output, nil
}

// await waits for a command, or kills it. It does not wait for a killed command, which may be stuck in
// the kernel driver.
func await(ctx context.Context, cmd *exec.Cmd, deadline time.Duration) (exited bool, err error) {
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	timeout := time.After(deadline)
	cancelled := ctx.Done()
	var shutdown <-chan time.Time
	for err == nil {
		select {
		case err := <-done:
			return true, err
		case <-timeout:
			err = fmt.Errorf("the GPU driver did not answer within %s", deadline)
		case <-shutdown:
			err = context.Cause(ctx)
		case <-cancelled:
			// Give the command shutdownWait to finish, unless its task is being stopped. A nil channel disables this
			// case.
			cancelled = nil
			shutdown = time.After(shutdownWait)
			if errors.Is(context.Cause(ctx), ErrStopping) {
				err = ErrStopping
			}
		}
	}
	cmd.Process.Kill() //nolint:errcheck // It fails if the command has just exited.
	return false, err
}

// rollbackContext returns the context in which to undo a failed step. It outlives ctx, but only by
// rollbackGrace once the task is being stopped.
func rollbackContext(ctx context.Context) (context.Context, func()) {
	rollback, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), ErrStopping) {
			time.AfterFunc(rollbackGrace, func() { cancel(ErrStopping) })
		}
	})
	return rollback, func() {
		stop()
		cancel(nil)
	}
}
