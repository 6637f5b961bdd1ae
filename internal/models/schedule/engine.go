package schedule

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// engine is a process that serves one model on some GPUs of a worker.
type engine struct {
	model *model
	name  string // see ModelOf
	slot
	Abilities
	state    State     // as last reported
	want     State     // as last commanded
	since    work.Time // when it was last commanded, or completed that change
	created  work.Time // when it was started in the background
	readyAt  work.Time // when its start was complete
	requests []*request

	ready     bool          // its start is complete
	loading   time.Duration // spent on the start before it was last suspended
	suspended time.Duration // length of the last suspension of its start
	loadedMiB int64         // GPU memory that it held then
	stalled   bool          // its start makes no progress
	reloading bool
	coldStart bool // requests waited for its start
	slept     bool

	// Its ledger entries. gpuMiB is what it holds or may hold: during a change, the larger state.
	gpuMiB, hostMiB int64
	// Its footprints on each device. awakeMiB 0 means that it needs every other engine asleep.
	awakeMiB, asleepMiB, kvMiB int64

	leastKVMiB int64 // that a replacement could have
	offloadMiB int64 // its prefix cache in host memory

	clock                     clock
	histories                 int  // KV tokens of the conversations that will return to it
	stalls                    rate // streams that stalled although it stayed awake
	overflows                 rate // requests that waited long for its KV cache
	misfits                   int  // rounds in a row in which that should have had another size
	reportsUsage, reportsFull bool
	awaitsRoom                bool // the next request would overflow its KV cache
	limit                     int  // requests that it can take by its last Usage; 0 means any number
	finished                  int  // requests since then

	successor *engine // was started to take over from this one
	replaces  *engine // it is starting in the background to take over from this engine
	retired   bool    // it takes no new requests, and stops when it has none

	heldSince work.Time // its streams have been building a reserve since then; 0 if they are not

	// Set by each cycle's plan.
	claimed  bool // a demand counts on its memory
	draining bool // it takes no new requests until that demand is served
}

// settled reports whether the engine is running and in the state that it was told.
func (e *engine) settled() bool { return e.state == e.want && e.want != Cold }

func (e *engine) idle() bool { return len(e.requests) == 0 }

// usable reports whether the engine can be counted on for future requests.
func (e *engine) usable() bool { return e.want != Cold && !e.retired && e.worker.stays() }

// busy reports whether the engine serves requests, is getting ready for some, or is pinned.
func (e *engine) busy() bool {
	return !e.idle() || e.want == Awake && (e.model.Pinned || e.state != Awake && e.awaited())
}

// awaited reports whether requests depend on this engine becoming awake.
func (e *engine) awaited() bool {
	return !e.idle() || e.replaces == nil && !e.retired && (len(e.model.queue) > 0 || e.model.Pinned)
}

// deadline is when the first of its requests in flight needs it awake. It must have one.
func (e *engine) deadline() work.Time {
	t := e.requests[0].neededBy()
	for _, r := range e.requests[1:] {
		t = min(t, r.neededBy())
	}
	return t
}

// book enters a new engine in the ledgers.
func (e *engine) book() {
	e.name, e.hostMiB = cmp.Or(e.name, e.worker.freeName(e.model)), e.startHostMiB()
	for _, d := range e.devices() {
		d.engines = append(d.engines, e)
	}
	e.worker.engines, e.model.engines = append(e.worker.engines, e), append(e.model.engines, e)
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
	e.want = Cold
	e.state = Cold
}

func (s *Scheduler) command(e *engine, want State, from string) {
	e.worker.advanceClocks(s.now)
	e.want, e.since = want, s.now
	e.draining, e.limit = false, 0
	s.reached(e.changeDeadline())
	s.emit(Run{Worker: e.worker.ID, Model: e.name, State: want, Busy: !e.idle(), From: from,
		Device: e.first, Devices: e.width, GPUMiB: e.awakeMiB, KVMiB: e.kvMiB, OffloadMiB: e.offloadMiB})
}

// wake starts, resumes or wakes an engine. The memory must be free.
func (s *Scheduler) wake(e *engine, from string) {
	if !e.ready && e.state == Asleep {
		e.suspended, e.state = max(s.now.Sub(e.since), time.Second), Cold
	}
	e.gpuMiB = max(e.gpuMiB, e.awakeFootprint())
	e.model.promised, e.model.prefetched = slot{}, nil
	s.command(e, Awake, from)
}

// sleep takes an engine off the GPU, or suspends its start. The host memory must be free.
func (s *Scheduler) sleep(e *engine) {
	if e.ready {
		e.hostMiB = e.sleepHostMiB()
		for _, r := range e.requests {
			r.turnsWithoutToken++
			if r.lastToken > e.since {
				r.turnsWithoutToken = 0
			}
		}
	} else {
		e.loading += s.now.Sub(e.since)
		if e.progresses() {
			e.worker.progressed = s.now
		}
	}
	s.command(e, Asleep, "")
}

func (s *Scheduler) stop(e *engine) {
	if e.want != Cold {
		s.command(e, Cold, "")
	}
}

// reload hands an idle engine to another model of its family.
func (s *Scheduler) reload(e *engine, m *model) {
	from, name := e.model, e.name
	from.engines, m.engines = without(from.engines, e), append(m.engines, e)
	e.model = m
	e.reloading = true
	e.state = Asleep
	e.replaces = nil
	e.name, e.successor = e.worker.freeName(m), nil
	s.wake(e, name)
}

// stopRetired stops retired engines that have finished their requests. It also stops the starts on a worker that is
// leaving, which would never serve, and whose memory its paused requests may need.
func (s *Scheduler) stopRetired() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			if (e.retired || !e.ready && !w.stays() && !w.released) && e.idle() {
				s.stop(e)
			}
		}
	}
}

// observe applies a worker's report on one engine.
func (s *Scheduler) observe(ev Engine) {
	w := s.worker(ev.Worker)
	if w == nil {
		return
	}
	w.advanceClocks(s.now)
	e := w.engineOf(ev.Model)
	switch {
	case e == nil:
		s.adopt(w, ev)
	case ev.Why != "":
		s.fail(e, ev)
	case ev.State == Cold && e.want == Awake: // The worker restarts it, because its command changed.
		e.state = Cold
		e.ready = false
		e.slept = false
		e.since = s.now
	case ev.State == Cold: // It was told to stop, or to sleep and could not.
		s.stop(e)
		s.removeEngine(e)
	case ev.State == e.want:
		if e.state != e.want {
			s.completeChange(e, ev)
		}
		e.measure(ev)
	}
}

// completeChange records that an engine has reached the state that it was told.
func (s *Scheduler) completeChange(e *engine, ev Engine) {
	m, started := e.model, !e.ready && !ev.Suspended
	if started || e.reloading {
		e.coldStart = e.awaited()
		m.lastUsed = s.now
		e.worker.progressed = s.now
		e.stalled = false
		e.readyAt, e.offloadMiB = s.now, ev.OffloadMiB
	}
	switch {
	case ev.Suspended || e.retired:
	case started && ev.State == Awake:
		average(&m.times.Start, e.loading+ev.Took)
		average(&m.class.startTime, e.loading+ev.Took)
	case e.reloading:
		average(&m.times.Reload, ev.Took)
	case ev.State == Awake:
		average(&m.times.Wake, ev.Took)
	case e.slept:
		average(&m.times.Sleep, ev.Took)
	default:
		average(&m.times.FirstSleep, ev.Took)
	}
	e.state = ev.State
	e.since = s.now
	e.reloading = false
	if ev.Suspended {
		return
	}
	e.ready, e.slept = true, e.slept || ev.State == Asleep
	e.Abilities = ev.Abilities
	if e.worker.Fake {
		e.Sleeps, e.Pauses = true, true
	}
	if ev.State == Awake && !e.retired {
		m.failures = 0
		m.abandoned = 0
		m.attempts = 0
		m.exclusive = false
		m.alone = false
		delete(e.worker.backoff, m.Name)
	}
	if old := e.replaces; old != nil {
		old.retired, e.replaces = old.retired || old.model == m, nil
	}
}

// measure corrects a settled engine's ledger entries, and its model's estimates, by a report.
func (e *engine) measure(ev Engine) {
	w, learned := e.worker, &e.model.learned
	if e.retired {
		learned = new(e.model.learned) // The model has another command now.
	}
	if w.GPUMiB == 0 {
		ev.GPUMiB = 0
	}
	w.measures = w.measures || ev.GPUMiB > 0
	switch {
	case !e.ready:
		e.gpuMiB = ev.GPUMiB
		e.loadedMiB = ev.GPUMiB
		return
	case e.state == Asleep && ev.GPUMiB > 0:
		e.asleepMiB, learned.residueMiB = ev.GPUMiB, ev.GPUMiB
	case e.state == Asleep && w.measures: // It was checkpointed, which leaves nothing.
		e.asleepMiB = 0
	case ev.GPUMiB > 0:
		e.awakeMiB = ev.GPUMiB + learned.marginMiB
		if !e.model.Memory.LeftToEngine(e.kvMiB) { // Otherwise it has filled its budget with a KV cache of unknown size.
			learned.measuredMiB = max(ev.GPUMiB-e.kvMiB, 1)
		}
		// A margin that has grown since the wake was planned is booked from the next wake on.
		e.gpuMiB = max(ev.GPUMiB, min(e.gpuMiB, e.awakeMiB))
	}
	if e.state == Asleep {
		e.gpuMiB = e.asleepMiB
	}
	switch {
	case ev.HostMiB == 0:
	case e.state == Asleep:
		e.hostMiB, learned.sleeperMiB = ev.HostMiB, max(ev.HostMiB-e.offloadMiB, 0)
	case e.slept: // Its pinned buffers stay booked for the next sleep.
		e.hostMiB = max(e.hostMiB, ev.HostMiB)
	default:
		e.hostMiB, learned.processMiB = ev.HostMiB, max(ev.HostMiB-e.offloadMiB, 0)
	}
}

// adopt enters an engine that an earlier scheduler started.
func (s *Scheduler) adopt(w *worker, ev Engine) {
	m, want := s.models[ModelOf(ev.Model)], cmp.Or(ev.Changes, ev.State)
	if want == Cold && ev.State == Cold {
		return
	}
	unwanted := m == nil || !w.canRun(m)
	if m == nil { // It holds memory until it has stopped.
		m = &model{Model: Model{Name: ev.Model}, class: w.class}
	}
	e := &engine{model: m, name: ev.Model, slot: w.whole(), state: Cold, want: ev.State, since: s.now, retired: unwanted, offloadMiB: ev.OffloadMiB}
	for _, at := range w.slots(m.class) {
		if at.first == ev.Device && !unwanted {
			e.slot = at
		}
	}
	e.setSize(ev.KVMiB)
	e.kvMiB = ev.KVMiB
	m.usedUntil = max(m.usedUntil, s.now.Add(s.cfg.Keep))
	e.book()
	if ev.State != Cold {
		ev.Took = 0
		s.completeChange(e, ev)
		e.measure(ev)
	}
	e.want = want
	if want == Awake && e.state != Awake || e.state == Awake && e.gpuMiB == 0 {
		e.gpuMiB = e.awakeFootprint()
	}
	if want == Cold {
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
	case e.slept || e.worker.Fake:
		return e.hostMiB
	case m.sleeperMiB > 0:
		return max(e.hostMiB, m.sleeperMiB+e.offloadMiB)
	case m.Memory.WeightsMiB > 0 && e.RoundsPinned:
		return e.hostMiB + 2*m.Memory.WeightsMiB
	case m.Memory.WeightsMiB > 0:
		return e.hostMiB + m.Memory.WeightsMiB
	}
	return e.hostMiB + max(m.measuredMiB-cost.ResidueMiB, 0)*int64(max(m.Memory.Devices, 1))
}
