package worker

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// replica is one engine of a model on this worker. Only the worker's loop touches it.
//
// A replica is awake (serving), asleep (its process has given up GPU memory) or cold (it has no process). In a
// takeover, a cold replica gets another replica's process and reloads it with its own weights.
type replica struct {
	protocol.Status
	want       protocol.Engine // the zero value once it is no longer wanted awake or asleep
	lastWanted protocol.Engine // the last want that was not zero, by which an engine that stops is still reported
	processState

	failedRevision   uint64 // the revision of the server's desired state at which it failed; 0 if it did not
	reloadMismatched bool   // its reloaded weights failed their check, so it starts cold
	load             usageWatch
	attempt          attempt
	launch           *pendingLaunch     // nil unless its process is being launched
	cancel           context.CancelFunc // of the change under way
	cancelProbe      context.CancelFunc // nil unless probeIfAsked is at work
	onFailure        func(error)        // of that change; see operation
	generation       int                // counts state changes, so that the result of a superseded one is dropped
	changedAt        time.Time          // when the last one ended
}

// processState is the state that belongs to an engine's process, and moves with it when another model takes it over.
type processState struct {
	process   *process        // nil while it is cold
	spec      protocol.Engine // what it serves
	ready     bool            // its start is complete
	abilities engine.Abilities

	frozen               bool // by SIGSTOP
	checkpointed         bool // frozen, with its GPU memory moved to host memory
	weightsMiB           int64
	roundsUpPinnedMemory bool                  // see event.Abilities.RoundsUpPinnedMemory
	gpuMiBByState        map[phase.State]int64 // its GPU memory when it last left each state
	missedChecks         int
	stall                stallWatch

	files          *weightFiles
	sleptToDisk    bool   // its present or last sleep kept no copy of its weights
	triedLoader    string // see protocol.Engine.TryLoader; from that wake until the next sleep
	wakesSinceLoad int    // from host memory, since it last read its weights

	pause           pauseWatch
	sleptWith       engine.Abilities // those that its present or last sleep used, which its wake must use too
	refusedRevision uint64           // the Engine.StateRevision of a sleep that it refused; 0 once it has slept

	inferredMiB map[inferredKey]int64 // see infer.go

	answer         engine.Answer // to the probe, before any sleep; see verify.go
	checkedAt      time.Time     // when that was last compared; zero until its first wake
	uncheckedWakes int

	adapters  adapterSet
	inherited []string // sockets; see inherit.go
}

// attempt is the state of an engine start that persists across suspensions and retries.
type attempt struct {
	elapsedBeforeSuspend time.Duration // before the last suspension
	resumedAt            time.Time
	wasSuspended         bool
	useMaxBudget         bool      // it ran out of memory with the default budget
	noSleep              bool      // it failed repeatedly with the options for sleeping
	noOffload            bool      // it failed with a prefix cache in host memory
	loaderFailure        string    // how it failed with its fast loader
	rejectedOptions      []string  // see engine.Setup
	requestedAt          time.Time // bounds the wait for its neighbours to settle
	memoryWaitSince      time.Time // when it began to wait for a measurement of free memory
	watch                startWatch
	stalled              bool
	waitsFor             string // a path of its own whose file system does not respond
}

// satisfies reports whether a running engine can stay when e is wanted. Sizes, adapters and the origin of its weights
// are no reason to restart it.
func (p *processState) satisfies(e protocol.Engine) bool {
	s := p.spec
	return s.Launch == e.Launch && s.APIKey == e.APIKey && s.Placement == e.Placement && p.servesLoRA(e.LoRA)
}

// sameProcess reports whether two engines agree in what is fixed when a process starts, apart from the command.
func sameProcess(a, b protocol.Engine) bool {
	return a.Kind == b.Kind && a.APIKey == b.APIKey && a.Dir == b.Dir && slices.Equal(a.Env, b.Env) && a.Placement == b.Placement &&
		slices.Equal(a.Secrets, b.Secrets) && reflect.DeepEqual(a.RunAs, b.RunAs)
}

// servesLoRA reports whether the engine was started with what these adapters need. Fewer slots are only slower.
func (p *processState) servesLoRA(lora engine.LoRA) bool {
	started := p.spec.LoRA
	switch {
	case !p.process.kind.SupportsLoRA || reflect.DeepEqual(started, lora):
		return true
	case p.process.kind.LoRAFixedAtStart: // With no adapters wanted, restart so that those in the user's command apply again.
		// Every wanted adapter must be among those that it was started with.
		return !lora.IsZero() && !slices.ContainsFunc(lora.All, func(a engine.Adapter) bool {
			return !slices.ContainsFunc(started.All, func(b engine.Adapter) bool { return a.Path == b.Path })
		})
	}
	return lora.IsZero() || !started.IsZero() && lora.Rank <= started.Rank
}

// needsStart reports whether the replica needs an engine now.
func (r *replica) needsStart() bool {
	return r.process == nil && r.want.State == phase.Awake && (r.failedRevision == 0 || r.want.StateRevision > r.failedRevision)
}

// reconcile begins the change that brings a replica closer to its desired state.
//
// r.State is the state that the engine has reached, and r.ChangingTo is the target of the change under way, or "". An
// empty desired state means that the server no longer wants the engine.
func (w *worker) reconcile(r *replica) {
	want := r.want.State
	if r.launch != nil {
		w.superviseLaunch(r)
	}
	switch current := phase.Of(r.State, r.ChangingTo, !r.ready); {
	case current == phase.Stopping: // Let the stop finish.
		return
	case r.launch != nil: // Let the launch finish.
	case r.process == nil:
		r.ChangingTo = "" // it may have been waiting to take over another engine
		if r.needsStart() {
			w.bringUp(r)
		}
	case want != phase.Awake && w.hasPendingTakeover(r): // Keep the process for the replica that takes it over.
		return
	case want == "" || !r.satisfies(r.want):
		w.stop(r, nil)
		return
	case current == phase.Starting && want == phase.Asleep && !r.ready: // A reload cannot be suspended.
		w.suspendStart(r)
	case r.ChangingTo != "": // Let the change under way finish.
	case current == phase.Suspended && want == phase.Awake:
		w.resumeAndAwaitReady(r)
	case current == phase.Sleeping && want == phase.Awake:
		w.wake(r)
	case current == phase.Serving && want == phase.Asleep && !r.refusesSleep():
		w.sleep(r)
	case current == phase.Serving:
		w.syncAdapters(r)
		w.checkProgress(r)
		w.recheck(r)
		w.probeIfAsked(r)
	}

	// Acknowledge the server's request, unless the engine is still busy with an earlier one.
	stopsInsteadOfSleeping := want == phase.Asleep && r.ChangingTo == phase.Cold
	if r.ChangingTo == "" || r.ChangingTo == want || stopsInsteadOfSleeping {
		r.StateRevision = r.want.StateRevision
	}
}

// operation is a change of state that runs beside the worker's loop.
type operation struct {
	to              phase.State
	skipMemoryCheck bool // a repeated sleep or wake, whose memory need not be measured again
	remeasured      bool // see finish
	timeout         time.Duration
	do              func(ctx context.Context) error // must not touch the replica
	verify          func(ctx context.Context) error // may follow do, and does not count towards its duration
	done            func()                          // in the loop, after success
	failed          func(err error)                 // in the loop; nil stops the engine and reports the failure
}

// begin starts an operation, and supersedes the one under way.
func (w *worker) begin(r *replica, op operation) {
	if r.cancel != nil {
		r.cancel()
	}
	if r.cancelProbe != nil {
		r.cancelProbe()
	}
	ctx, cancel := context.WithTimeout(context.Background(), op.timeout)
	r.generation++
	r.load = usageWatch{}
	w.stateChangeCount++
	r.ChangingTo = op.to
	r.cancel = cancel
	r.onFailure = op.failed
	generation := r.generation
	began := time.Now()
	p := r.process
	go func() {
		defer cancel()
		err := op.do(ctx)
		took := time.Since(began)
		if err == nil && op.verify != nil {
			err = op.verify(ctx)
		}
		w.finish(r, p, generation, op, took, err)
	}()
}

// finish measures an engine after an operation, and applies the outcome in the worker's loop.
func (w *worker) finish(r *replica, p *process, generation int, op operation, took time.Duration, err error) {
	memory := sample{}
	if !op.skipMemoryCheck {
		memory = w.o.measure(context.Background(), p)
	}
	w.runInLoop(func() {
		w.record(memory)
		switch {
		case r.generation != generation: // A later operation has superseded this one.
		case err != nil:
			w.handleFailure(r, err)
		case !op.remeasured && memory.devices != nil && !p.named.Load() &&
			slices.ContainsFunc(w.sortedReplicas(), func(x *replica) bool { return x.changedAt.After(memory.began) }):
			// inferMemory needs a newer sample, and the server may begin the next change as soon as it hears of this one.
			op.remeasured = true
			go w.finish(r, p, generation, op, took, nil)
		default:
			w.complete(r, op, took, memory.usage[p])
			w.inferMemory(memory, r)
			r.recordSplit(memory)
		}
	})
}

// complete records that an operation has succeeded.
func (w *worker) complete(r *replica, op operation, took time.Duration, u usage) {
	if r.ready {
		r.gpuMiBByState[r.State] = r.GPUMiB
	}
	r.State = op.to
	r.ChangingTo = ""
	r.Took = took
	r.changedAt = time.Now()
	w.stateChangeCount++
	if op.skipMemoryCheck {
		r.GPUMiB = r.gpuMiBByState[op.to]
		w.lastUnmeasuredSwitchAt = r.changedAt
		op.done()
		return
	}
	r.GPUMiB, r.HostMiB = u.gpuMiB, u.hostMiB
	if op.to == phase.Asleep && r.ready && !r.frozen && !r.process.named.Load() && w.o.Devices != nil {
		r.GPUMiB = cost.AsleepOverheadMiB // Until it can be inferred: 0 would mean that it holds nothing.
	}
	op.done()
	w.measureInBackground()
}

// canSkipMemoryCheck reports whether the engine has slept and woken before. Checkpoints are always measured, because
// each takes host memory anew.
func (r *replica) canSkipMemoryCheck() bool {
	_, hasWoken := r.gpuMiBByState[phase.Asleep] // The entry is written when the engine leaves that state.
	return hasWoken && !r.checkpointed
}

// handleFailure reacts to an error of the change under way, or to the death of the engine.
func (w *worker) handleFailure(r *replica, err error) {
	if r.ChangingTo != "" && r.onFailure != nil {
		r.onFailure(err)
	} else {
		w.stop(r, err)
	}
}

// status completes the replica's report.
func (w *worker) status(r *replica) protocol.Status {
	s := r.Status
	s.Launch = r.spec.Launch
	if r.process == nil { // Its failure belongs to the revision that is wanted.
		s.Launch = r.want.Launch
	}
	s.Stalled = r.attempt.stalled || r.launch != nil && r.launch.isOverdue()
	if !r.ready && r.ChangingTo == phase.Awake {
		s.WaitsFor = r.attempt.waitsFor
	}
	s.Inherited = len(r.inherited)
	s.Placement = cmp.Or(r.spec.Placement, r.want.Placement)
	if r.process != nil {
		s.OffloadMiB, s.SizedItself = r.process.command.OffloadMiB, r.process.command.SizesItself
		if s.HostMiB > 0 { // No measurement sees the loader's buffers, which exist only during a load.
			s.HostMiB += r.process.command.FastLoader.HostMiB
		}
	}
	if w.hasUnifiedMemory() { // It is part of GPUMiB, and must be booked only once. 0 would mean unknown.
		s.HostMiB = min(s.HostMiB, 1)
	}
	h := w.historyOf(r.lastWanted)
	s.CannotSleep, s.CannotRestOnDisk, s.CopyOnceFailure = h.cannotSleep, h.cannotRestOnDisk, h.copyOnceFailure
	if !r.ready { // The engine may have died of the check.
		s.PauseCheck = w.failedPause(r.lastWanted)
	} else {
		s.Version, s.CanReloadWeights = r.abilities.Version, r.abilities.CanReloadWeights
		s.RoundsUpPinnedMemory = r.roundsUpPinnedMemory
		s.Preempts = r.abilities.Preempts
		s.CanSleep = w.o.FakeGPUs || r.abilities.CanSleep || w.canCheckpoint(r)
		s.PauseCheck = w.pauseCheck(r)
		s.CanSleepMidRequest = w.o.FakeGPUs || s.PauseCheck.AllowsPause() && r.refusedRevision == 0
		s.SleepRefused = r.refusesSleep()
		if !w.maySleep(r.lastWanted) {
			s.CanSleep, s.CanSleepMidRequest, s.CanReloadWeights = false, false, false
			s.PauseCheck = protocol.PauseCheck{}
		}
		s.StockSleep = cmp.Or(r.abilities.StockSleep, r.process.output.stockSleepReason())
		s.CopiesOnce = r.abilities.CopiesOnce && s.StockSleep == ""
		s.CanRestOnDisk, s.OnDisk = w.canRestOnDisk(r), r.sleptToDisk && s.Phase() != phase.Serving
		s.CanTryLoader = s.CanRestOnDisk && r.abilities.CanTryLoader
		if !r.process.hasFastLoader() {
			s.LoaderFailure = h.loaderFailure
		}
		s.Backend, s.SamplerOnly = r.process.command.Kernels.Backend, r.process.command.Kernels.SamplerOnly
		if !h.fallbackOnTrial {
			s.Fallback = h.fallback
		}
		s.Adapters = r.adapters.report(r.want.Adapters)
	}
	return s
}
