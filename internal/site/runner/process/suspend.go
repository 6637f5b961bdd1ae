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

// Suspend implements runner.Suspender. It freezes all descendants of the member's shim (its supervisor process), which
// itself keeps running.
//
// With Options.CheckpointCommand it first moves their GPU memory to host memory. It then refuses a member with
// fractional GPUs, because the driver checkpoints only whole ones.
func (r *Runner) Suspend(ctx context.Context, id runner.ID) error {
	err := r.suspend(ctx, id)
	deadline := time.Now().Add(time.Second)
	for errors.Is(err, freeze.ErrNoProcesses) && ctx.Err() == nil && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond) // A container exists for a moment before its program does.
		err = r.suspend(ctx, id)
	}
	return err
}

func (r *Runner) suspend(ctx context.Context, id runner.ID) error {
	dir, procs, err := r.processes(id)
	if err != nil {
		return err
	}
	var l protocol.Launch
	if err := dir.Read(protocol.FileSpec, &l); err != nil {
		return errors.Join(fmt.Errorf("member %s was not suspended: its spec cannot be read", id), err)
	}
	procs.GPUs = len(l.Spec.Devices)
	err = r.checkSuspendable(l.Spec)
	if err == nil {
		recordMovable(ctx, dir, l, procs)
		err = procs.Freeze(ctx)
	}
	if err != nil {
		return fmt.Errorf("member %s was not suspended: %w", id, err)
	}
	if dir.Has(protocol.FileStop) { // It was stopped meanwhile, and must be able to use its grace period.
		return errors.Join(fmt.Errorf("member %s is being stopped", id), procs.Undo(ctx))
	}
	return nil
}

// recordMovable records whether a member could resume on other GPUs. It cannot if a device cgroup (fence) or a
// container restricts it to its current GPUs, or if it is interactive, and so likely to start new processes that would
// use the old GPUs.
func recordMovable(ctx context.Context, dir protocol.Dir, l protocol.Launch, procs freeze.Processes) {
	pinned := l.Fence != nil || l.Container != nil || l.Spec.Stdin || l.Spec.Terminal != (work.Terminal{})
	if pinned || !procs.Movable(ctx) {
		os.Remove(dir.Path(protocol.FileMovable)) //nolint:errcheck // usually there is none
		return
	}
	os.WriteFile(dir.Path(protocol.FileMovable), nil, 0o600) //nolint:errcheck // it resumes on its own GPUs, then
}

// PinnedDevices implements runner.Supervisor. It returns the devices on which a suspended member must resume, or nil if
// any will do.
func (r *Runner) PinnedDevices(id runner.ID) []string {
	dir := r.dir(id)
	var l protocol.Launch
	if dir.Read(protocol.FileSpec, &l) != nil || dir.Has(protocol.FileMovable) {
		return nil
	}
	return l.Spec.Devices
}

// Resume implements runner.Suspender.
func (r *Runner) Resume(ctx context.Context, id runner.ID, oldDevices, devices []string) error {
	dir, procs, err := r.processes(id)
	if err != nil {
		return err
	}
	if err := openFence(dir); err != nil {
		return fmt.Errorf("member %s is still fenced from its GPUs: %w", id, err)
	}
	return procs.Thaw(ctx, oldDevices, devices)
}

// processes returns the processes of a running member: the descendants of rootPID.
func (r *Runner) processes(id runner.ID) (protocol.Dir, freeze.Processes, error) {
	dir := r.dir(id)
	procs := freeze.Processes{CheckpointCommand: r.opts.CheckpointCommand}
	st, known, err := r.status(id)
	switch {
	case err != nil:
		return dir, procs, err
	case !known:
		return dir, procs, fmt.Errorf("member %s is not known", id)
	case st.State != runner.Running:
		return dir, procs, fmt.Errorf("member %s is %s: only a running one can be suspended", id, st.State)
	}
	top := rootPID(dir)
	if top <= 0 {
		return dir, procs, fmt.Errorf("the shim of member %s has not recorded its pid", id)
	}
	procs.List = func() []int { return proc.ScanDescendants(top) }
	return dir, procs, nil
}

// rootPID returns the pid at the top of a member's process tree: its container's init, or else its shim, or 0 if
// neither is known. That process is not suspended with the member.
func rootPID(dir protocol.Dir) int {
	if init := proc.ReadInt(dir.Path(protocol.FileInit)); init > 0 {
		return init
	}
	return max(dir.ShimPID(), 0)
}

// checkSuspendable returns an error if suspending is unavailable, or if it would have to checkpoint a fractional GPU.
func (r *Runner) checkSuspendable(s runner.Spec) error {
	mig := slices.IndexFunc(s.Devices, func(d string) bool { return strings.HasPrefix(d, "MIG-") })
	switch {
	case r.opts.NoSuspendReason != "":
		return errors.New(r.opts.NoSuspendReason)
	case len(r.opts.CheckpointCommand) == 0: // The processes are only frozen, which works on any kind of GPU allocation.
		return nil
	case mig >= 0:
		return fmt.Errorf("it has the MIG instance %s, and the driver checkpoints only whole GPUs", s.Devices[mig])
	case s.Fractional:
		return fmt.Errorf("it has %s, and the driver checkpoints only whole GPUs", s.Slices)
	}
	return nil
}
