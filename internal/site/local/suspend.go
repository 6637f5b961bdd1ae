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

// suspend suspends a program, and returns the devices that it must resume on.
func (h *Executor) suspend(ctx context.Context, w work.Want) (pinned []string, err error) {
	id := IDOf(w)
	if err := h.Programs.Suspend(ctx, id); err != nil {
		return nil, err
	}
	if err := h.checkReleased(ctx, w); err != nil {
		return nil, errors.Join(err, h.Programs.Resume(ctx, id, nil, nil))
	}
	h.unbindSlices(id)
	return h.pinned(id), nil
}

// The driver may list a process for a moment after its checkpoint.
const (
	releaseChecks = 5
	releasePause  = 400 * time.Millisecond
)

// checkReleased fails if processes are still on the GPUs of a suspended program, because the checkpoint command
// missed them or they initialized CUDA afterwards. Such GPUs can neither be lent nor be used to wake the program.
func (h *Executor) checkReleased(ctx context.Context, w work.Want) error {
	h.mu.Lock()
	owner, holds := h.slicesOf[IDOf(w)]
	h.mu.Unlock()
	if !holds || h.supervisor(IDOf(w)) == nil {
		return nil
	}
	if a, _ := h.GPUs.Access(ctx, w.Host, owner); len(a.Nodes) == 0 { // fake GPUs, or not known
		return nil
	}
	for attempt := 1; ; attempt++ {
		samples, _ := h.GPUs.Usage(ctx) // If the driver cannot be queried, assume that the GPUs were released.
		i := slices.IndexFunc(samples, func(s driver.Sample) bool { return s.Owner == owner && s.Procs > 0 })
		switch {
		case i < 0:
			return nil
		case attempt == releaseChecks:
			return fmt.Errorf("the checkpoint did not release %s: the driver still lists %d processes on it", samples[i].GPUID, samples[i].Procs)
		}
		time.Sleep(releasePause)
	}
}

// resume refuses other GPUs for a pinned program. The engine does not offer them, unless the task was
// parked by a release that did not report pins.
func (h *Executor) resume(ctx context.Context, w work.Want) error {
	id := IDOf(w)
	if len(w.Was) > 0 && !slices.Equal(w.Was, w.Devices) && h.pinned(id) != nil {
		return freeze.ErrCannotMove
	}
	return h.Programs.Resume(ctx, id, w.Was, w.Devices)
}

func (h *Executor) pinned(id runner.ID) []string {
	if s := h.supervisor(id); s != nil {
		return s.Pinned(id)
	}
	return nil
}

// supervisor returns nil unless a program is a process of this machine.
func (h *Executor) supervisor(id runner.ID) runner.Supervisor {
	st, _ := h.Programs.Status(id) // Supervisor is set even if the program's state is unknown.
	return st.Supervisor
}

// transition is a suspend or resume in progress. It can take minutes, so a stop interrupts it.
type transition struct {
	program int
	cancel  context.CancelCauseFunc
}

// beginTransition returns the context in which to execute x, and a function to call afterwards.
func (w *watch) beginTransition(x work.Want) (context.Context, func()) {
	if x.Do != work.Suspend && x.Do != work.Resume {
		return w.ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(w.ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.transitions[x.Owner] = transition{x.Program, cancel}
	w.interruptTransition(x.Owner)
	return ctx, func() {
		cancel(nil)
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.transitions, x.Owner)
	}
}

// interruptTransition cancels an owner's transition if a stop of the same program is queued. The caller must hold
// w.mu.
func (w *watch) interruptTransition(o work.Owner) {
	m, moving := w.transitions[o]
	if moving && slices.ContainsFunc(w.queues[o], func(x work.Want) bool { return x.Do == work.Stop && x.Program == m.program }) {
		m.cancel(freeze.ErrStopping)
	}
}
