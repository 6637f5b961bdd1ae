package schedule

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// engine is a process that serves one model on some GPUs of a worker. While Asleep, its weights are in host memory.
//
// The scheduler sets desired, and state follows when the worker reports. The usual combinations are:
//
//	state   desired  startComplete
//	Cold    Awake    false          starting
//	Asleep  Asleep   false          its start is suspended
//	Awake   Awake    true           serving
//	Awake   Asleep   true           going to sleep
//	Asleep  Asleep   true           asleep; any requests in flight are paused
//	Asleep  Awake    true           waking
//	any     Cold     any            stopping
type engine struct {
	model *model
	name  string // the model's name, with a suffix for its further engines on one worker
	slot
	Abilities
	state               State     // as last reported
	desired             State     // as last commanded
	stateChangedAt      work.Time // when it was last commanded, or completed that change
	backgroundStartedAt work.Time // when it was started in the background
	readyAt             work.Time // when its start was complete
	requests            []*request

	startComplete     bool
	startElapsed      time.Duration // spent on the start before it was last suspended
	lastSuspension    time.Duration // length of the last suspension of its start
	suspendedStartMiB int64         // GPU memory held at that suspension
	stalled           bool          // its start makes no progress
	reloading         bool          // its process is switching to this model's weights; see reload
	coldStart         bool          // requests waited for its start
	hasSlept          bool

	// The memory accounted to the engine. During a state change, gpuMiB covers the larger of the two states.
	gpuMiB, hostMiB int64
	// Its footprints on each device. awakeMiB 0 means that it needs every other engine asleep.
	awakeMiB, asleepMiB, kvMiB int64

	minKVMiB   int64 // the smallest KV cache that a replacement could have
	offloadMiB int64 // its prefix cache in host memory

	busySeconds               busySeconds
	historyTokens             int          // KV tokens of cached conversations that are likely to continue
	stalls                    decayedCount // streams that stalled although it stayed awake
	kvCacheWaits              decayedCount // requests that waited long for its KV cache
	missizedRounds            int          // consecutive background rounds in which its KV cache needed a resize
	reportsUsage, reportsFull bool
	nextWouldOverflow         bool // the next request would overflow its KV cache
	admissionLimit            int  // on requests in flight, derived from its last EngineUsage; 0 means none
	finishedSinceReport       int  // requests finished since that report

	successor *engine // was started to take over from this one
	replaces  *engine // it is starting in the background to take over from this engine
	retired   bool    // it takes no new requests, and stops when it has none

	bufferingSince work.Time // since when the gateway buffers its streams for a pause; 0 if it does not

	// Set by each cycle's plan.
	neededByWaitingModel bool // the plan for a waiting model depends on this engine or its memory
	draining             bool // it takes no new requests until that model is served
}

// inDesiredState reports whether the engine is running and has reached its desired state.
func (e *engine) inDesiredState() bool { return e.state == e.desired && e.desired != Cold }

func (e *engine) idle() bool { return len(e.requests) == 0 }

// usable reports whether the engine can be counted on for future requests.
func (e *engine) usable() bool { return e.desired != Cold && !e.retired && e.worker.schedulable() }

// busy reports whether the engine serves requests, is getting ready for some, or is pinned (kept always awake).
func (e *engine) busy() bool {
	return !e.idle() || e.desired == Awake && (e.model.Pinned || e.state != Awake && e.neededAwake())
}

// neededAwake reports whether the engine must be awake, for its own requests or because its model has a queue or is pinned.
func (e *engine) neededAwake() bool {
	return !e.idle() || e.replaces == nil && !e.retired && (len(e.model.queue) > 0 || e.model.Pinned)
}

// deadline is the earliest time at which a request in flight needs the engine awake. The engine must not be idle.
func (e *engine) deadline() work.Time {
	t := e.requests[0].neededBy()
	for _, r := range e.requests[1:] {
		t = min(t, r.neededBy())
	}
	return t
}

// register adds a new engine to its GPUs, its worker and its model, so that its memory is accounted for.
func (e *engine) register() {
	e.name = cmp.Or(e.name, e.worker.unusedEngineName(e.model))
	e.hostMiB = e.startHostMiB()
	for _, d := range e.devices() {
		d.engines = append(d.engines, e)
	}
	e.worker.engines = append(e.worker.engines, e)
	e.model.engines = append(e.model.engines, e)
}

// removeEngine forgets an engine that has no process. The caller of Step reports what becomes of its
// requests.
func (s *Scheduler) removeEngine(e *engine) {
	w := e.worker
	w.engines, e.model.engines = without(w.engines, e), without(e.model.engines, e)
	for _, d := range e.devices() {
		d.engines = without(d.engines, e)
	}
	for _, r := range e.requests {
		r.engine = nil
	}
	w.inFlight -= len(e.requests)
	e.requests = nil
	e.desired = Cold
	e.state = Cold
}

// command tells the worker to bring an engine to a state. reloadFrom names the engine whose process it takes over by
// reloading weights, or is empty.
func (s *Scheduler) command(e *engine, desired State, reloadFrom string) {
	e.worker.advanceBusySeconds(s.now)
	e.desired, e.stateChangedAt = desired, s.now
	e.draining = false
	e.admissionLimit = 0
	s.dueOrSetTimer(e.changeDeadline()) // Only sets the timer, in case the worker does not report in time.
	s.emit(SetEngineState{
		Worker:      e.worker.ID,
		EngineName:  e.name,
		State:       desired,
		Busy:        !e.idle(),
		ReloadFrom:  reloadFrom,
		FirstDevice: e.firstDevice,
		DeviceCount: e.gpuCount,
		GPUMiB:      e.awakeMiB,
		KVMiB:       e.kvMiB,
		OffloadMiB:  e.offloadMiB,
	})
}

// wake starts, resumes or wakes an engine. The memory must be free.
func (s *Scheduler) wake(e *engine, reloadFrom string) {
	if !e.startComplete && e.state == Asleep { // Resume a suspended start.
		e.lastSuspension = max(s.now.Sub(e.stateChangedAt), time.Second)
		e.state = Cold
	}
	e.gpuMiB = max(e.gpuMiB, e.awakeFootprint())
	e.model.reservedSlot, e.model.prefetchedOn = slot{}, nil
	s.command(e, Awake, reloadFrom)
}

// sleep takes an engine off the GPU, or suspends its start. The host memory must be free.
func (s *Scheduler) sleep(e *engine) {
	if e.startComplete {
		e.hostMiB = e.sleepHostMiB()
		for _, r := range e.requests {
			r.timeSlicesWithoutToken++
			if r.lastToken > e.stateChangedAt { // It got a token since the engine woke.
				r.timeSlicesWithoutToken = 0
			}
		}
	} else {
		e.startElapsed += s.now.Sub(e.stateChangedAt)
		if e.startProgressing() {
			e.worker.startProgressAt = s.now
		}
	}
	s.command(e, Asleep, "")
}

func (s *Scheduler) stop(e *engine) {
	if e.desired != Cold {
		s.command(e, Cold, "")
	}
}

// reload loads the weights of m into an idle engine of another model with the same Model.Family.
func (s *Scheduler) reload(e *engine, m *model) {
	oldModel, oldName := e.model, e.name
	oldModel.engines, m.engines = without(oldModel.engines, e), append(m.engines, e)
	e.model = m
	e.reloading = true
	e.state = Asleep
	e.replaces = nil
	e.name = e.worker.unusedEngineName(m)
	e.successor = nil
	s.wake(e, oldName)
}

// stopRetired stops retired engines that have finished their requests. It also stops the starts on a worker that is
// leaving, which would never serve, and whose memory its paused requests may need.
func (s *Scheduler) stopRetired() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			startsOnLeavingWorker := !e.startComplete && !w.schedulable() && !w.released
			if (e.retired || startsOnLeavingWorker) && e.idle() {
				s.stop(e)
			}
		}
	}
}

// observe applies a worker's report on one engine.
func (s *Scheduler) observe(ev EngineObserved) {
	w := s.worker(ev.Worker)
	if w == nil {
		return
	}
	w.advanceBusySeconds(s.now)
	e := w.engineOf(ev.EngineName)
	switch {
	case e == nil:
		s.adopt(w, ev)
	case ev.Failure != "":
		s.fail(e, ev)
	case ev.State == Cold && e.desired == Awake: // The worker restarts it, because its command changed.
		e.state = Cold
		e.startComplete = false
		e.hasSlept = false
		e.stateChangedAt = s.now
	case ev.State == Cold: // It was told to stop, or to sleep and could not.
		s.stop(e)
		s.removeEngine(e)
	case ev.State == e.desired:
		if e.state != e.desired {
			s.completeChange(e, ev)
		}
		e.applyMeasurements(ev)
	}
}

// completeChange records that an engine has reached its desired state, and how long that took.
func (s *Scheduler) completeChange(e *engine, ev EngineObserved) {
	m, started := e.model, !e.startComplete && !ev.Suspended
	if started || e.reloading {
		e.coldStart = e.neededAwake()
		m.lastUsed = s.now
		e.worker.startProgressAt = s.now
		e.stalled = false
		e.readyAt = s.now
		e.offloadMiB = ev.OffloadMiB
	}

	// Learn how long this kind of change takes.
	switch {
	case ev.Suspended || e.retired: // Its duration does not predict future changes.
	case started && ev.State == Awake:
		updateAverage(&m.times.Start, e.startElapsed+ev.Took)
		updateAverage(&m.class.meanStartDuration, e.startElapsed+ev.Took)
	case e.reloading:
		updateAverage(&m.times.Reload, ev.Took)
	case ev.State == Awake:
		updateAverage(&m.times.Wake, ev.Took)
	case e.hasSlept:
		updateAverage(&m.times.Sleep, ev.Took)
	default:
		updateAverage(&m.times.FirstSleep, ev.Took)
	}

	e.state = ev.State
	e.stateChangedAt = s.now
	e.reloading = false
	if ev.Suspended {
		return
	}

	e.startComplete = true
	e.hasSlept = e.hasSlept || ev.State == Asleep
	e.Abilities = ev.Abilities
	if e.worker.Fake {
		e.CanSleep, e.CanSleepMidRequest = true, true
	}
	if ev.State == Awake && !e.retired { // The model works, so reset its failure and out-of-memory retry state.
		m.failures = 0
		m.abandonedStarts = 0
		m.oomRetries = 0
		m.startWithOthersAsleep = false
		m.startWithOthersStopped = false
		delete(e.worker.backoff, m.Name)
	}
	if old := e.replaces; old != nil {
		old.retired = old.retired || old.model == m // Keep it if it has since reloaded another model's weights.
		e.replaces = nil
	}
}

// applyMeasurements updates an engine's accounted memory, and its model's estimates, from a worker's report. The engine
// must be in its desired state.
func (e *engine) applyMeasurements(ev EngineObserved) {
	w, learned := e.worker, &e.model.learned
	if e.retired {
		learned = new(e.model.learned) // Update a throwaway copy: the model's command may have changed.
	}
	if w.UsableGPUMiB == 0 {
		ev.GPUMiB = 0
	}
	w.reportsGPUMemory = w.reportsGPUMemory || ev.GPUMiB > 0

	// Update the GPU memory.
	switch {
	case !e.startComplete: // Its start is suspended.
		e.gpuMiB = ev.GPUMiB
		e.suspendedStartMiB = ev.GPUMiB
		return
	case e.state == Asleep && ev.GPUMiB > 0:
		e.asleepMiB, learned.asleepGPUMiB = ev.GPUMiB, ev.GPUMiB
	case e.state == Asleep && w.reportsGPUMemory: // A CUDA checkpoint frees all its GPU memory.
		e.asleepMiB = 0
	case ev.GPUMiB > 0:
		e.awakeMiB = ev.GPUMiB + learned.marginMiB
		if !e.model.Memory.EngineSizesKVCache(e.kvMiB) { // Otherwise it has filled its budget with a KV cache of unknown size.
			learned.measuredMiB = max(ev.GPUMiB-e.kvMiB, 1)
		}
		// A margin that has grown since the wake was planned is reserved from the next wake on.
		e.gpuMiB = max(ev.GPUMiB, min(e.gpuMiB, e.awakeMiB))
	}
	if e.state == Asleep {
		e.gpuMiB = e.asleepMiB
	}

	// Update the host memory.
	switch {
	case ev.HostMiB == 0: // Not measured.
	case e.state == Asleep:
		e.hostMiB, learned.asleepHostMiB = ev.HostMiB, max(ev.HostMiB-e.offloadMiB, 0)
	case e.hasSlept: // Its page-locked host buffers stay reserved for the next sleep.
		e.hostMiB = max(e.hostMiB, ev.HostMiB)
	default:
		e.hostMiB, learned.processMiB = ev.HostMiB, max(ev.HostMiB-e.offloadMiB, 0)
	}
}

// adopt registers an engine that was started before the server restarted.
func (s *Scheduler) adopt(w *worker, ev EngineObserved) {
	m, desired := s.models[ModelOf(ev.EngineName)], cmp.Or(ev.ChangingTo, ev.State)
	if desired == Cold && ev.State == Cold {
		return
	}

	unwanted := m == nil || !w.canRun(m)
	if m == nil { // It holds memory until it has stopped.
		m = &model{Model: Model{Name: ev.EngineName}, class: w.class}
	}
	e := &engine{
		model:          m,
		name:           ev.EngineName,
		slot:           w.allGPUs(),
		state:          Cold,
		desired:        ev.State,
		stateChangedAt: s.now,
		retired:        unwanted,
		offloadMiB:     ev.OffloadMiB,
	}
	for _, gpus := range w.slots(m.class) {
		if gpus.firstDevice == ev.FirstDevice && !unwanted {
			e.slot = gpus
		}
	}
	e.setKVCacheSize(ev.KVMiB)
	e.kvMiB = ev.KVMiB // Keep the reported size even where setKVCacheSize chose the default or did nothing.
	m.usedUntil = max(m.usedUntil, s.now.Add(s.cfg.WorkerIdleTimeout))
	e.register()

	// Account for the state that the engine is in, and then for the one that it is changing to.
	if ev.State != Cold {
		ev.Took = 0 // This keeps the change out of the average durations.
		s.completeChange(e, ev)
		e.applyMeasurements(ev)
	}
	e.desired = desired
	becomingAwake := desired == Awake && e.state != Awake
	if becomingAwake || e.state == Awake && e.gpuMiB == 0 {
		e.gpuMiB = e.awakeFootprint()
	}
	if desired == Cold {
		s.command(e, Cold, "")
	}
}

// startHostMiB is the host memory of an engine that has not slept yet.
func (e *engine) startHostMiB() int64 {
	return cmp.Or(e.model.processMiB, e.model.Memory.ProcessMiB()) + e.offloadMiB
}

// sleepHostMiB is the host memory that the engine needs in order to sleep.
func (e *engine) sleepHostMiB() int64 {
	m := e.model
	switch {
	case e.hasSlept || e.worker.Fake:
		return e.hostMiB
	case m.asleepHostMiB > 0:
		return max(e.hostMiB, m.asleepHostMiB+e.offloadMiB)
	case m.Memory.WeightsMiB > 0 && e.RoundsUpPinnedMemory: // PyTorch rounds up its page-locked buffers.
		return e.hostMiB + 2*m.Memory.WeightsMiB
	case m.Memory.WeightsMiB > 0:
		return e.hostMiB + m.Memory.WeightsMiB
	}
	// The size of the weights is unknown, so assume that a sleep moves the measured GPU memory to the host, except for
	// the overhead that stays on each GPU.
	return e.hostMiB + max(m.measuredMiB-cost.AsleepOverheadMiB, 0)*int64(max(m.Memory.Devices, 1))
}
