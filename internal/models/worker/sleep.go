package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/freeze"
)

const (
	switchTimeout = 2 * time.Minute // to sleep or wake

	// An engine that holds up to alwaysCheckpointMiB of GPU memory may be checkpointed, whatever the size of its
	// weights.
	alwaysCheckpointMiB = 8 << 10

	// maxAsleepMiB is about the most GPU memory that a sleeping engine keeps, for its CUDA context and graphs.
	maxAsleepMiB = 2560
)

// sleep frees an engine's GPU memory by the first method that applies: SIGSTOP on fake GPUs, the engine's own sleep
// mode, or a CUDA checkpoint. Otherwise it stops the engine.
func (w *worker) sleep(r *replica) {
	if w.pauseCheck(r).Failed() && r.mayRefuseSleep() { // The server planned this pause before it had the verdict.
		r.refuseSleep(r.want.StateRevision, errors.New("its pause has failed the check"))
		return
	}
	var freeGPU func(context.Context) error
	if r.sleptToDisk != r.want.ToDisk { // What was measured and checked holds only for the other kind of sleep.
		r.sleptToDisk, r.checkedAt = r.want.ToDisk, time.Time{}
		clear(r.gpuMiBByState)
	}
	r.triedLoader = ""
	switch {
	case w.o.FakeGPUs:
		r.frozen = true
		freeGPU = w.freezer(r).Freeze
	case !w.maySleep(r.want) && !r.want.Busy, // A pause that the scheduler has already planned must keep its requests.
		r.want.ToDisk && !w.canRestOnDisk(r):
		w.stop(r, nil)
		return
	case r.abilities.CanSleep:
		freeGPU = w.sleeper(r, r.want.ToDisk)
	case w.canCheckpoint(r) && !r.want.Busy:
		r.frozen, r.checkpointed = true, true
		freeGPU = w.freezer(r).Freeze
	default:
		w.stop(r, nil)
		return
	}
	w.beginSleep(r, freeGPU)
}

// sleeper returns the function that puts a replica to sleep through its engine's own sleep mode.
func (w *worker) sleeper(r *replica, toDisk bool) func(context.Context) error {
	r.pause.abandon()
	r.sleptWith = r.abilities
	// An engine whose pause has failed finishes its requests, and drops any host cache.
	r.sleptWith.CanSleepMidRequest = r.abilities.CanSleepMidRequest && !w.pauseCheck(r).Failed()
	p, abilities, gpus, skipMemoryCheck := r.process, r.sleptWith, w.locksOf(r), r.canSkipMemoryCheck()
	sleep := p.kind.Sleep
	if toDisk {
		sleep = p.kind.SleepToDisk
	}
	sleep = retryRefusals(p, sleep, r.mayRefuseSleep())
	if !toDisk && w.needsPauseTrial(r) {
		sleep = w.withPauseTrial(r, sleep)
	}
	return func(ctx context.Context) error {
		for _, gpu := range gpus {
			gpu.RLock()
			defer gpu.RUnlock() //nolint:gocritic // All stay locked until the sleep ends.
		}
		return w.o.sleepThroughEngine(ctx, p, sleep, abilities, skipMemoryCheck)
	}
}

func (w *worker) beginSleep(r *replica, freeGPU func(context.Context) error) {
	adapterCalls, revision, mayRefuse := r.adapters.calls, r.want.StateRevision, r.mayRefuseSleep()
	w.begin(r, operation{
		to:              phase.Asleep,
		skipMemoryCheck: r.canSkipMemoryCheck(),
		timeout:         switchTimeout,
		do: func(ctx context.Context) error {
			if adapterCalls != nil { // loading an adapter writes to GPU memory
				adapterCalls.Wait()
			}
			return freeGPU(ctx)
		},
		done: func() {
			r.StartSuspended = !r.ready // An engine that is not ready was frozen during its start.
			r.refusedRevision = 0
		},
		failed: func(err error) {
			if mayRefuse && canServeOn(err) {
				r.refuseSleep(revision, err)
				return
			}
			// Stopping frees its memory too, so this is not a failure of the model.
			w.blameSleep(r, err)
			w.stop(r, switchError{fmt.Errorf("the engine cannot sleep, so it is stopped: %w", err)})
		},
	})
}

// canCheckpoint reports whether the driver may copy an engine's GPU memory to the host. That is worth it for weights,
// but not for a KV cache, which takes many seconds each way and as much host memory. vLLM, SGLang and llama.cpp all
// preallocate a KV cache, so they are excluded.
func (w *worker) canCheckpoint(r *replica) bool {
	if w.o.CheckpointCommand == nil ||
		w.limitMiB() > 0 || // The worker has only a share of its GPUs.
		r.process.kind.PreallocatesKV ||
		r.process.isExternal() { // The engine is not the worker's child, as with a container.
		return false
	}
	if len(selectDevices(w.lastSample.devices, r.spec.Placement)) > 1 { // The driver does not checkpoint memory that GPUs share.
		return false
	}
	held := r.GPUMiB
	if held == 0 { // not measured
		held = r.want.GPUMiB
	}
	// Accept a small engine, or one that holds little more than its weights: 25 % extra, plus its CUDA context.
	return held > 0 && held <= max(alwaysCheckpointMiB, r.weightsMiB*5/4+maxAsleepMiB)
}

// freezer returns the handle that suspends and resumes a replica's processes, with a CUDA checkpoint if r.checkpointed
// is set.
func (w *worker) freezer(r *replica) freeze.Processes {
	f := freeze.Processes{List: r.process.pids}
	if r.checkpointed {
		f.CheckpointCommand = w.o.CheckpointCommand
	} else if r.ready {
		f.List = r.process.quickPIDs
	}
	return f
}

// sleepThroughEngine asks an engine to sleep, and checks the first time that it has freed its memory.
//
// skipMemoryCheck is set if the engine has slept and woken before.
func (o *Options) sleepThroughEngine(ctx context.Context, p *process, sleep engine.Switch, abilities engine.Abilities, skipMemoryCheck bool) error {
	// Another model waits for this memory, so an engine that is frozen must not use up the time that a sleep may take.
	if err := p.ping(ctx, cmp.Or(o.pingTimeout, probeTimeout)); errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", errUnresponsive, err)
	}
	if !abilities.CanSleepMidRequest {
		if err := drain(ctx, p); err != nil {
			return err
		}
	}
	if skipMemoryCheck {
		return sleep(ctx, p.client, abilities)
	}

	before := o.measure(ctx, p).usage[p].gpuMiB
	if err := sleep(ctx, p.client, abilities); err != nil || before <= maxAsleepMiB {
		return err // It is nil if the engine slept, but held too little memory for a drop to show.
	}
	ctx, cancel := context.WithTimeout(ctx, o.HealthInterval/2)
	defer cancel()
	// Wait until it has freed a quarter of its GPU memory, or holds no more than a sleeping engine does.
	var after int64
	if engine.Poll(ctx, func() (bool, error) {
		after = o.measure(context.WithoutCancel(ctx), p).usage[p].gpuMiB
		return after <= max(before*3/4, maxAsleepMiB), nil
	}) != nil {
		return fmt.Errorf("it reports that it sleeps, but holds %d MiB of GPU memory after %d MiB before", after, before)
	}
	return nil
}

// drain waits until an engine has no requests, for engines that would lose them by sleeping. The scheduler has seen
// them end, but the engine may not have noticed a disconnect yet. If the engine cannot count its requests (vLLM's
// --disable-log-stats), it is assumed to be idle.
func drain(ctx context.Context, p *process) error {
	if engine.Poll(ctx, func() (bool, error) {
		n, err := p.kind.CountRequests(ctx, p.client)
		return n == 0 || err != nil, nil
	}) != nil {
		return errors.New("it still has requests, and this version would lose them")
	}
	return nil
}

func (w *worker) wake(r *replica) {
	var verify func(context.Context) error
	r.uncheckedWakes++
	r.wakesSinceLoad++
	wake, timeout := w.waker(r), switchTimeout
	if r.sleptToDisk {
		r.wakesSinceLoad, r.triedLoader = 0, r.want.TryLoader
		wake, timeout = w.diskWaker(r, ""), cmp.Or(r.want.StartTimeout, event.DefaultStartTimeout)
	}
	if r.pause.trial != nil {
		r.pause.trial.Mark()
		r.pause.resumed = true
	}
	firstSkippedCopy := r.abilities.CopiesOnce && r.wakesSinceLoad == 2
	// Every reload is checked, because a probe costs little beside it.
	if r.sleptToDisk || firstSkippedCopy || r.checkedAt.IsZero() || r.isCheckAskedFor() {
		r.spec.CheckRevision = r.want.CheckRevision
		verify = r.verifier(r.answer)
	}
	w.begin(r, operation{
		to:              phase.Awake,
		skipMemoryCheck: r.canSkipMemoryCheck(),
		timeout:         timeout,
		do:              wake,
		verify:          verify,
		failed: func(err error) {
			w.blameSleep(r, err)
			w.stop(r, err)
		},
		done: func() {
			w.historyOf(r.spec).switchFailures = 0
			if r.sleptToDisk {
				w.historyOf(r.spec).diskFailures = 0
			}
			r.frozen = false
			r.checkpointed = false
			r.missedChecks = 0
			r.process.output.clearFailureLines()
			if r.pause.trial != nil {
				w.judgePause(r)
			}
		},
	})
}

// waker returns the function that wakes a replica, which depends on how it was put to sleep.
func (w *worker) waker(r *replica) func(context.Context) error {
	p := r.process
	abilities := r.sleptWith
	frozen := r.frozen
	freezer := w.freezer(r)
	return func(ctx context.Context) (err error) {
		if frozen {
			err = freezer.Thaw(ctx, nil, nil) // Without device lists, the memory returns to the same GPUs.
		} else {
			err = p.kind.Wake(ctx, p.client, abilities)
		}
		if err != nil {
			return fmt.Errorf("the engine did not wake: %w", err)
		}
		return nil
	}
}

// refreeze stops frozen engines again after the pool suspended and resumed the whole task, which sends SIGCONT to all
// its processes.
func (w *worker) refreeze() {
	for _, r := range w.replicas { // map order is irrelevant: the iterations are independent
		if r.frozen && r.ChangingTo == "" {
			w.beginSleep(r, w.freezer(r).Freeze)
		}
	}
}
