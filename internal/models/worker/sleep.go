package worker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/freeze"
)

const (
	switchTimeout = 2 * time.Minute // to sleep or wake

	// smallMiB is the most GPU memory that is checkpointed without asking what it holds.
	smallMiB = 8 << 10

	// residueMiB is about the most that a CUDA context and its graphs hold in an engine that sleeps.
	residueMiB = 2560
)

// sleep takes an engine off the GPU in the best way that it has, or stops it.
func (w *worker) sleep(r *replica) {
	var leave func(context.Context) error
	p := r.process
	can := r.can
	routine := r.isRoutine()
	switch {
	case w.o.Freezes:
		r.frozen = true
		leave = w.freezer(r).Freeze
	case can.Sleeps:
		leave = func(ctx context.Context) error { return w.o.sleepThroughEngine(ctx, p, can, routine) }
	case w.canCheckpoint(r) && !r.want.Busy:
		r.frozen, r.checkpointed = true, true
		leave = w.freezer(r).Freeze
	default:
		w.stop(r, nil)
		return
	}
	w.beginSleep(r, leave)
}

func (w *worker) beginSleep(r *replica, leave func(context.Context) error) {
	adapterCalls := r.adapters.calls
	w.begin(r, operation{
		to: schedule.Asleep, routine: r.isRoutine(), timeout: switchTimeout,
		do: func(ctx context.Context) error {
			if adapterCalls != nil { // loading an adapter writes to GPU memory
				adapterCalls.Wait()
			}
			return leave(ctx)
		},
		done: func() { r.Suspended = !r.ready },
		failed: func(err error) { // stopping frees its memory too, so this is not a failure of the model
			w.o.logf("%s: the engine cannot sleep, so it is stopped: %s", r.Model, err)
			w.stop(r, nil)
		},
	})
}

// canCheckpoint reports whether the driver may copy an engine's GPU memory to the host. That is worth it for weights,
// but not for a KV pool, which takes many seconds each way and as much host memory. Known engines all have one.
func (w *worker) canCheckpoint(r *replica) bool {
	if w.o.Checkpoint == nil || w.limitMiB() > 0 || r.process.kind.Sizable || r.process.isExternal() {
		return false
	}
	if len(placed(w.sampled.devices, r.spec.Placement)) > 1 { // The driver does not checkpoint memory that GPUs share.
		return false
	}
	held := r.GPUMiB
	if held == 0 { // not measured
		held = r.want.GPUMiB
	}
	return held > 0 && held <= max(smallMiB, r.weightsMiB*5/4+residueMiB)
}

func (w *worker) freezer(r *replica) freeze.Processes {
	f := freeze.Processes{List: r.process.pids}
	if r.checkpointed {
		f.Checkpoint = w.o.Checkpoint
	} else if r.ready {
		f.List = r.process.quickPIDs
	}
	return f
}

// sleepThroughEngine asks an engine to sleep, and checks the first time that it has freed its memory.
func (o *Options) sleepThroughEngine(ctx context.Context, p *process, can engine.Abilities, routine bool) error {
	if !can.Pauses {
		if err := drain(ctx, p); err != nil {
			return err
		}
	}
	if routine {
		return p.kind.Sleep(ctx, p.client, can)
	}
	before := o.measure(ctx, p).usage[p].gpuMiB
	if err := p.kind.Sleep(ctx, p.client, can); err != nil || before <= residueMiB {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, o.Examine/2)
	defer cancel()
	var after int64
	if engine.Poll(ctx, func() (bool, error) {
		after = o.measure(context.WithoutCancel(ctx), p).usage[p].gpuMiB
		return after <= max(before*3/4, residueMiB), nil
	}) != nil {
		return fmt.Errorf("it reports that it sleeps, but holds %d MiB of GPU memory after %d MiB before", after, before)
	}
	return nil
}

// drain waits for an engine that would lose its requests by sleeping. The scheduler has seen them end, but the engine
// may not have noticed yet that a client left. If it cannot count them (vLLM's --disable-log-stats), the scheduler's
// word is enough.
func drain(ctx context.Context, p *process) error {
	if engine.Poll(ctx, func() (bool, error) {
		n, err := p.kind.Requests(ctx, p.client)
		return n == 0 || err != nil, nil
	}) != nil {
		return errors.New("it still has requests, and this version would lose them")
	}
	return nil
}

func (w *worker) wake(r *replica) {
	w.begin(r, operation{
		to: schedule.Awake, routine: r.isRoutine(), timeout: switchTimeout, do: w.waker(r),
		done: func() {
			r.frozen = false
			r.checkpointed = false
			r.missedChecks = 0
			r.process.output.forget()
		},
	})
}

// waker returns the function that undoes the way in which a replica sleeps.
func (w *worker) waker(r *replica) func(context.Context) error {
	p := r.process
	can := r.can
	frozen := r.frozen
	freezer := w.freezer(r)
	return func(ctx context.Context) (err error) {
		if frozen {
			err = freezer.Thaw(ctx, nil, nil)
		} else {
			err = p.kind.Wake(ctx, p.client, can)
		}
		if err != nil {
			return fmt.Errorf("the engine did not wake: %w", err)
		}
		return nil
	}
}

// refreeze freezes sleepers again after the whole task was parked and continued.
func (w *worker) refreeze() {
	for _, r := range w.replicas { // order: the iterations are independent
		if r.frozen && r.Changes == "" {
			w.beginSleep(r, w.freezer(r).Freeze)
		}
	}
}
