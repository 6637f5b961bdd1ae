package local

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// suspend suspends a task's program (its process tree). It returns the devices that the program must resume on, or nil
// if any will do.
func (e *Executor) suspend(ctx context.Context, req work.Command) (pinned []string, err error) {
	id := IDOf(req)
	if err := e.Programs.Suspend(ctx, id); err != nil {
		return nil, err
	}
	if err := e.checkReleased(ctx, req); err != nil {
		return nil, errors.Join(err, e.Programs.Resume(ctx, id, nil, nil)) // Undo the suspend, on the same devices.
	}
	e.unbindSlices(id)
	return e.pinnedDevices(id), nil
}

// The driver may list a process for a moment after the CUDA checkpoint that suspends it.
const (
	releaseChecks = 5
	releasePause  = 400 * time.Millisecond
)

// checkReleased fails if processes are still on the GPUs of a suspended program, because the checkpoint command
// missed them or they initialized CUDA afterwards. Such GPUs can neither be lent nor be used to wake the program.
func (e *Executor) checkReleased(ctx context.Context, req work.Command) error {
	e.mu.Lock()
	owner, holdsGPUs := e.sliceOwnerOf[IDOf(req)]
	e.mu.Unlock()
	if !holdsGPUs || e.supervisor(IDOf(req)) == nil {
		return nil
	}
	if a, _ := e.GPUs.Access(ctx, req.Host, owner); len(a.DeviceNodes) == 0 { // Without device nodes, the GPUs are fake or unknown.
		return nil
	}
	for attempt := 1; ; attempt++ {
		samples, _ := e.GPUs.Usage(ctx) // If the driver cannot be queried, assume that the GPUs were released.
		i := slices.IndexFunc(samples, func(s driver.Sample) bool { return s.Owner == owner && s.Procs > 0 })
		switch {
		case i < 0:
			return nil
		case attempt == releaseChecks:
			return fmt.Errorf("the checkpoint did not release %s: the driver still lists %d processes on it",
				samples[i].GPUID, samples[i].Procs)
		}
		time.Sleep(releasePause)
	}
}

// resume resumes a program. It refuses different GPUs if the program is pinned to its old ones. The scheduler requests
// that only for a task that was suspended by an older release, which did not report pinned devices.
func (e *Executor) resume(ctx context.Context, req work.Command) error {
	id := IDOf(req)
	if len(req.PreviousGPUs) > 0 && !slices.Equal(req.PreviousGPUs, req.Devices) && e.pinnedDevices(id) != nil {
		return freeze.ErrCannotMove
	}
	return e.Programs.Resume(ctx, id, req.PreviousGPUs, req.Devices)
}

func (e *Executor) pinnedDevices(id runner.ID) []string {
	if s := e.supervisor(id); s != nil {
		return s.PinnedDevices(id)
	}
	return nil
}

// supervisor returns the handle to a program's local supervisor, or nil if the program is not a process of this machine.
func (e *Executor) supervisor(id runner.ID) runner.Supervisor {
	st, _ := e.Programs.Status(id) // Supervisor is set even if the program's state is unknown.
	return st.Supervisor
}

// beginTransition returns the context in which to execute req, and a function to call afterwards. A transition,
// which is a suspend or a resume, can take minutes, so a stop interrupts it.
func (w *watch) beginTransition(req work.Command) (context.Context, func()) {
	if req.Action != work.Suspend && req.Action != work.Resume {
		return w.ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(w.ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.transitions[req.Owner] = cancel
	w.interruptTransition(req.Owner) // A stop may be queued already.
	return ctx, func() {
		cancel(nil)
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.transitions, req.Owner)
	}
}

// interruptTransition cancels an owner's transition if a stop is queued. The caller must hold w.mu.
func (w *watch) interruptTransition(o work.Owner) {
	cancel, inProgress := w.transitions[o]
	if inProgress &&
		slices.ContainsFunc(w.queues[o], func(req work.Command) bool { return req.Action == work.Stop }) {
		cancel(freeze.ErrStopping)
	}
}
