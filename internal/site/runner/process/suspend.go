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

// Suspend implements runner.Suspender: every process below the shim is frozen. The shim goes on,
// reaps, and can end them.
//
// With Options.Checkpoint, what each process holds of GPUs is moved to main memory. A member that
// has parts of GPUs is refused then, as drivers checkpoint whole GPUs only.
func (r *Runner) Suspend(ctx context.Context, id runner.ID) error {
	err := r.suspend(ctx, id)
	for late := time.Now().Add(time.Second); errors.Is(err, freeze.ErrNone) && ctx.Err() == nil && time.Now().Before(late); {
		time.Sleep(10 * time.Millisecond) // a container runs a moment before its program does
		err = r.suspend(ctx, id)
	}
	return err
}

func (r *Runner) suspend(ctx context.Context, id runner.ID) error {
	f, all, err := r.processes(id)
	if err != nil {
		return err
	}
	var l protocol.Launch
	if known, err := f.Read(protocol.FileSpec, &l); err != nil || !known {
		return errors.Join(fmt.Errorf("member %s was not suspended: its spec cannot be read", id), err)
	}
	all.GPUs = len(l.Spec.Devices)
	err = r.suspendable(l.Spec)
	if err == nil {
		noteMovable(ctx, f, l, all)
		err = all.Freeze(ctx)
	}
	if err != nil {
		return fmt.Errorf("member %s was not suspended: %w", id, err)
	}
	if f.Has(protocol.FileStop) { // asked to end meanwhile: it shall get to use its grace
		return errors.Join(fmt.Errorf("member %s is being stopped", id), all.Undo(ctx))
	}
	return nil
}

// noteMovable records whether a member could resume on other GPUs. A fence or a container admits only the
// old ones, and an interactive task is likely to start new processes.
func noteMovable(ctx context.Context, f protocol.Dir, l protocol.Launch, all freeze.Processes) {
	bound := l.Fence != nil || l.Container != nil || l.Spec.Stdin || l.Spec.Terminal != (work.Terminal{})
	if bound || !all.Movable(ctx) {
		os.Remove(f.Path(protocol.FileMovable)) //nolint:errcheck // usually there is none
		return
	}
	os.WriteFile(f.Path(protocol.FileMovable), nil, 0o600) //nolint:errcheck // it resumes on its own GPUs, then
}

// Pinned implements runner.Supervisor.
func (r *Runner) Pinned(id runner.ID) []string {
	f := protocol.DirOf(r.root, id)
	var l protocol.Launch
	if _, err := f.Read(protocol.FileSpec, &l); err != nil || f.Has(protocol.FileMovable) {
		return nil
	}
	return l.Spec.Devices
}

// Resume implements runner.Suspender.
func (r *Runner) Resume(ctx context.Context, id runner.ID, was, devices []string) error {
	_, all, err := r.processes(id)
	if err != nil {
		return err
	}
	return all.Thaw(ctx, was, devices)
}

// processes finds the processes of a member that runs: those below its shim, or below the init of its
// container.
func (r *Runner) processes(id runner.ID) (protocol.Dir, freeze.Processes, error) {
	f := protocol.DirOf(r.root, id)
	all := freeze.Processes{Checkpoint: r.o.Checkpoint}
	st, known, err := r.status(id)
	switch {
	case err != nil:
		return f, all, err
	case !known:
		return f, all, fmt.Errorf("member %s is not known", id)
	case st.State != runner.Running:
		return f, all, fmt.Errorf("member %s is %s: only a running one can be suspended", id, st.State)
	}
	top := rootPID(f)
	if top <= 0 {
		return f, all, fmt.Errorf("the shim of member %s has not said its pid", id)
	}
	all.List = func() []int { return proc.Below(top) }
	return f, all, nil
}

// rootPID is the init of a member's container, or else its shim. It is not suspended with the member. 0 = not known.
func rootPID(f protocol.Dir) int {
	if init := proc.ReadInt(f.Path(protocol.FileInit)); init > 0 {
		return init
	}
	return max(f.ShimPID(), 0)
}

// suspendable returns why a member's GPU memory could not be moved to host memory.
func (r *Runner) suspendable(s runner.Spec) error {
	mig := slices.IndexFunc(s.Devices, func(d string) bool { return strings.HasPrefix(d, "MIG-") })
	switch {
	case r.o.NoSuspend != "":
		return errors.New(r.o.NoSuspend)
	case len(r.o.Checkpoint) == 0:
		return nil
	case mig >= 0:
		return fmt.Errorf("it has the MIG instance %s, and the driver checkpoints only whole GPUs", s.Devices[mig])
	case s.Parts:
		return fmt.Errorf("it has %s, and the driver checkpoints only whole GPUs", s.Slices)
	}
	return nil
}
