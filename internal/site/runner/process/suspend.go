package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Suspend implements runner.Suspender. It freezes every process below the shim, which keeps running.
//
// With Options.Checkpoint it first moves their GPU memory to host memory. It then refuses a member with
// fractional GPUs, because the driver checkpoints only whole ones.
func (r *Runner) Suspend(ctx context.Context, id runner.ID) error {
	err := r.suspend(ctx, id)
	for deadline := time.Now().Add(time.Second); errors.Is(err, freeze.ErrNoProcesses) && ctx.Err() == nil && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond) // A container exists for a moment before its program does.
		err = r.suspend(ctx, id)
	}
	return err
}

func (r *Runner) suspend(ctx context.Context, id runner.ID) error {
	dir, all, err := r.processes(id)
	if err != nil {
		return err
	}
	var l protocol.Launch
	if err := dir.Read(protocol.FileSpec, &l); err != nil {
		return errors.Join(fmt.Errorf("member %s was not suspended: its spec cannot be read", id), err)
	}
	all.GPUs = len(l.Spec.Devices)
	err = r.suspendable(l.Spec)
	if err == nil {
		noteMovable(ctx, dir, l, all)
		err = all.Freeze(ctx)
	}
	if err != nil {
		return fmt.Errorf("member %s was not suspended: %w", id, err)
	}
	if dir.Has(protocol.FileStop) { // It was stopped meanwhile, and must be able to use its grace period.
		return errors.Join(fmt.Errorf("member %s is being stopped", id), all.Undo(ctx))
	}
	return nil
}

// noteMovable records whether a member could resume on other GPUs. A fence or a container admits only the
// old ones, and an interactive task is likely to start new processes.
func noteMovable(ctx context.Context, dir protocol.Dir, l protocol.Launch, all freeze.Processes) {
	bound := l.Fence != nil || l.Container != nil || l.Spec.Stdin || l.Spec.Terminal != (work.Terminal{})
	if bound || !all.Movable(ctx) {
		os.Remove(dir.Path(protocol.FileMovable)) //nolint:errcheck // usually there is none
		return
	}
	os.WriteFile(dir.Path(protocol.FileMovable), nil, 0o600) //nolint:errcheck // it resumes on its own GPUs, then
}

// Pinned implements runner.Supervisor.
func (r *Runner) Pinned(id runner.ID) []string {
	dir := r.dir(id)
	var l protocol.Launch
	if dir.Read(protocol.FileSpec, &l) != nil || dir.Has(protocol.FileMovable) {
		return nil
	}
	return l.Spec.Devices
}

// Resume implements runner.Suspender.
func (r *Runner) Resume(ctx context.Context, id runner.ID, oldDevices, devices []string) error {
	_, all, err := r.processes(id)
	if err != nil {
		return err
	}
	return all.Thaw(ctx, oldDevices, devices)
}

// processes returns the processes of a running member: the descendants of rootPID.
func (r *Runner) processes(id runner.ID) (protocol.Dir, freeze.Processes, error) {
	dir := r.dir(id)
	all := freeze.Processes{Checkpoint: r.opts.Checkpoint}
	st, known, err := r.status(id)
	switch {
	case err != nil:
		return dir, all, err
	case !known:
		return dir, all, fmt.Errorf("member %s is not known", id)
	case st.State != runner.Running:
		return dir, all, fmt.Errorf("member %s is %s: only a running one can be suspended", id, st.State)
	}
	top := rootPID(dir)
	if top <= 0 {
		return dir, all, fmt.Errorf("the shim of member %s has not recorded its pid", id)
	}
	all.List = func() []int { return proc.Below(top) }
	return dir, all, nil
}

// rootPID returns the init of a member's container, or else its shim, or 0. It is not suspended with the member.
func rootPID(dir protocol.Dir) int {
	if init := proc.ReadInt(dir.Path(protocol.FileInit)); init > 0 {
		return init
	}
	return max(dir.ShimPID(), 0)
}

// suspendable returns why a member's GPU memory could not be moved to host memory.
func (r *Runner) suspendable(s runner.Spec) error {
	mig := slices.IndexFunc(s.Devices, func(d string) bool { return strings.HasPrefix(d, "MIG-") })
	switch {
	case r.opts.NoSuspend != "":
		return errors.New(r.opts.NoSuspend)
	case len(r.opts.Checkpoint) == 0:
		return nil
	case mig >= 0:
		return fmt.Errorf("it has the MIG instance %s, and the driver checkpoints only whole GPUs", s.Devices[mig])
	case s.Fractional:
		return fmt.Errorf("it has %s, and the driver checkpoints only whole GPUs", s.Slices)
	}
	return nil
}
