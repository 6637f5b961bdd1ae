package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// activity simulates how a task uses its GPUs, for trace tasks that have requests or phases.
//
// A task with requests lives for its Duration from its first start, even while it is parked (suspended, with its GPUs
// lent out). Each process start begins with loading, which is reported as busy so that the task is not parked. The task
// then serves requests in order, up to its class's concurrency. A new request wakes a suspended task. In-flight
// requests pause during a suspension, and lose their progress if the process is stopped.
//
// A task with phases cycles through them at the rate of its taskProgress.
type activity struct {
	trace          *workload.Task
	task           work.TaskID
	owner          work.Owner // the current process
	state          processState
	generation     uint32 // incremented on start, suspend and stop, to invalidate scheduled events
	idleGeneration uint32 // does the same for idleCheck events
	sampledAt      work.Time
	wakeRequested  bool
	begun          bool // the lifetime has started
	expired        bool

	arrived, next              int // the numbers of requests that have arrived and started
	inFlight                   []request
	totalLatency, totalService time.Duration // sums over completed requests
	phase                      int           // index into trace.Phases; -1 until the process begins its first
}

type processState uint8

const (
	absent processState = iota
	loading
	running
	asleep // includes suspending and resuming
)

// request is an in-flight request.
type request struct {
	arrival     work.Time
	end         work.Time
	remaining   time.Duration // set while the request is paused
	serviceTime time.Duration
}

// The number of requests that a task serves at once. A model server batches; a notebook runs one cell at a time.
const (
	InferenceConcurrency   = 4
	InteractiveConcurrency = 1
)

// An idle task is first sampled once it can be classed as idle, and then periodically, because the engine trusts a
// sample for only a minute.
const (
	firstIdleSample    = 5 * time.Second
	idleSampleInterval = 30 * time.Second
)

// ParkAfter is the policy of a pool that parks services and notebooks after an idle time.
func ParkAfter(idle time.Duration) work.PoolElastic {
	return work.PoolElastic{
		OnIdle:      map[work.Class]work.IdleAction{work.Interactive: work.IdlePark, work.Inference: work.IdlePark},
		IdleTimeout: map[work.Class]time.Duration{work.Interactive: idle, work.Inference: idle},
		Cooldown:    5 * time.Second,
	}
}

// pools returns the cluster's pools in a mode. The fallback to static mode on thrashing (work.Guard) is off by default,
// so that results show every suspension, resize and migration.
func (s Setup) pools(mode work.PoolMode) []work.Pool {
	pools := slices.Clone(s.Pools)
	if len(pools) == 0 {
		x := s.Elastic
		if x.OnIdle == nil && mode == work.Dynamic {
			park := ParkAfter(10 * time.Minute)
			x.OnIdle = park.OnIdle
			x.IdleTimeout = park.IdleTimeout
			x.Cooldown = park.Cooldown
		}
		pools = []work.Pool{{Name: poolName, Elastic: x}}
	}
	for i := range pools {
		pools[i].Mode = mode
		pools[i].Elastic.Guard = cmp.Or(pools[i].Elastic.Guard, work.NoGuard())
	}
	return pools
}

// trackActivity creates the activity of a submitted task, if it serves requests or has phases.
//
// Task IDs start at 1, so s.activities and the recorder's rows are indexed by ID - 1.
func (s *simulation) trackActivity(now work.Time, id work.TaskID, x *workload.Task) {
	if !x.ServesRequests() && len(x.Phases) == 0 {
		return
	}
	act := &activity{trace: x, task: id}
	s.activities[id-1] = act
	s.rec.usage.hasUsageData = true
	s.scheduleNextRequest(now, act)
}

func (s *simulation) scheduleNextRequest(now work.Time, act *activity) {
	if act.arrived < len(act.trace.Requests) {
		at := max(simStart.Add(act.trace.Requests[act.arrived].At), now)
		s.events.add(now, at.Sub(now), requestArrived, work.Owner{Task: act.task})
	}
}

// eventOwner tags an event with the current generation, in place of a lease epoch, so that it can be dropped if stale.
func (act *activity) eventOwner() work.Owner {
	return work.Owner{Task: act.task, Epoch: act.generation}
}

// startActivity handles a process start. It reports whether the activity, not the caller, schedules the exit.
func (s *simulation) startActivity(now work.Time, o work.Owner) bool {
	act := s.activities[o.Task-1]
	if act == nil {
		return false
	}
	if o.Member == 0 { // The first member stands for a whole gang.
		act.generation++
		act.owner = o
		act.state = loading
		act.sampledAt = now
		act.phase = -1
		s.events.add(now, act.trace.LoadTime+s.restoreTime(o.Task), loaded, act.eventOwner())
	}
	if !act.trace.ServesRequests() {
		return false
	}
	if !act.begun {
		act.begun = true
		s.events.add(now, act.trace.Duration, lifetimeEnded, work.Owner{Task: act.task})
	}
	return true
}

// handleActivityEvent dispatches an event of firstActivityKind or later.
//
// Scheduled events cannot be cancelled, so outdated ones are dropped here. For that, x.owner.Epoch holds the activity's
// idleGeneration in an idleCheck event, and its generation in the events for handleProcessEvent.
func (s *simulation) handleActivityEvent(now work.Time, x timedEvent, evs *eventBatch) {
	if x.kind == idleScan {
		s.scanIdle(now, evs)
		return
	}
	act := s.activities[x.owner.Task-1]
	switch x.kind {
	case workDone:
		s.onWorkDone(now, x, evs)
	case resized:
		evs.add(engine.ResizeDone{Owner: x.owner})
	case phaseEnded:
		if p := s.progress[x.owner.Task]; p != nil && p.phaseSeq == x.seq {
			s.nextPhase(now, act, evs)
		}
	case suspended:
		evs.add(engine.SuspendDone{Owner: x.owner})
	case resumed:
		evs.add(engine.ResumeDone{Owner: x.owner})
		s.resumeProgress(now, x.owner.Task)
		s.resumeActivity(now, act, evs)
	case requestArrived:
		s.onRequest(now, act, evs)
	case lifetimeEnded:
		s.onLifetimeEnd(now, act, evs)
	case idleCheck:
		if act.state == running && x.owner.Epoch == act.idleGeneration && len(act.inFlight) == 0 {
			s.reportUsage(now, act, 0, evs) // 0 is the utilisation since the last sample.
			s.scheduleIdleScan(now)
		}
	default:
		if x.owner.Epoch == act.generation {
			s.handleProcessEvent(now, act, x.kind, evs)
		}
	}
}

// handleProcessEvent handles an event that belongs to the activity's current generation.
func (s *simulation) handleProcessEvent(now work.Time, act *activity, kind eventKind, evs *eventBatch) {
	switch kind {
	case loaded:
		act.state = running
		s.reportUsage(now, act, 1, evs) // Loading counts as fully busy.
		if len(act.trace.Phases) > 0 {
			s.nextPhase(now, act, evs)
			return
		}
		s.resumeRequests(now, act, evs)
	case requestServed:
		i := slices.IndexFunc(act.inFlight, func(r request) bool { return r.end <= now })
		if i < 0 {
			return
		}
		r := act.inFlight[i]
		act.inFlight = slices.Delete(act.inFlight, i, i+1)
		act.totalLatency += now.Sub(r.arrival)
		act.totalService += r.serviceTime
		s.rec.usage.slowdowns = append(s.rec.usage.slowdowns, slowdown(now.Sub(r.arrival), r.serviceTime))
		s.serve(now, act, evs)
	case wakeNeeded:
		s.wake(act, evs)
	}
}

func (s *simulation) onRequest(now work.Time, act *activity, evs *eventBatch) {
	if act.expired {
		return
	}
	act.arrived++
	s.rec.usage.requests++
	s.scheduleNextRequest(now, act)
	switch act.state {
	case running:
		s.serve(now, act, evs)
	case asleep:
		s.wake(act, evs)
	case absent, loading: // The request stays queued.
	}
}

func (s *simulation) wake(act *activity, evs *eventBatch) {
	if act.state == asleep && !act.wakeRequested && !act.expired {
		act.wakeRequested = true
		evs.add(engine.Wake{Task: act.task, By: "a request"})
	}
}

// serve starts queued requests up to the concurrency limit, and reports changes between busy and idle.
func (s *simulation) serve(now work.Time, act *activity, evs *eventBatch) {
	concurrency := InferenceConcurrency
	if act.trace.Class == workload.Interactive {
		concurrency = InteractiveConcurrency
	}
	for len(act.inFlight) < concurrency && act.next < act.arrived {
		r := act.trace.Requests[act.next]
		act.next++
		act.inFlight = append(act.inFlight, request{arrival: simStart.Add(r.At), end: now.Add(r.Duration), serviceTime: r.Duration})
		s.events.add(now, r.Duration, requestServed, act.eventOwner())
		s.rec.usage.recordStart(now.Sub(simStart.Add(r.At)))
	}
	// Utilisation is 1 while any request is in flight, and otherwise 0. reportUsage sends the engine the value since
	// the last sample, and setBusy gives the recorder the value from now on.
	wasBusy := s.rec.rows[act.task-1].utilisation > 0
	switch {
	case len(act.inFlight) > 0 && !wasBusy:
		// Drop the preceding idle period: reporting it now could park the task just as it gets work.
		act.sampledAt = now
		s.reportUsage(now, act, 1, evs)
		s.rec.setBusy(now, act.task, 1)
	case len(act.inFlight) == 0:
		if wasBusy {
			s.reportUsage(now, act, 1, evs)
		}
		s.rec.setBusy(now, act.task, 0)
		act.sampledAt = now
		act.idleGeneration++
		s.events.add(now, firstIdleSample, idleCheck, work.Owner{Task: act.task, Epoch: act.idleGeneration})
	}
}

// nextPhase measures the phase that ends and begins the next.
func (s *simulation) nextPhase(now work.Time, act *activity, evs *eventBatch) {
	p := s.progress[act.task]
	if t := s.writer.Engine.Task(act.task); t == nil || t.HasEnded() || act.state != running || p == nil {
		return
	}
	p.advance(now)
	if act.phase >= 0 {
		s.reportUsage(now, act, s.rec.rows[act.task-1].utilisation, evs)
	}
	act.phase = (act.phase + 1) % len(act.trace.Phases)
	p.phaseRemaining = max(act.trace.Phases[act.phase].For, time.Second)
	s.setDemand(now, act.task, act.trace.Phases[act.phase].Compute)
	s.scheduleCompletion(now, p)
}

// freeze pauses a task's in-flight requests and invalidates its scheduled events.
func (s *simulation) freeze(now work.Time, act *activity, to processState) {
	act.generation++
	act.idleGeneration++
	if act.state == running {
		for i := range act.inFlight {
			act.inFlight[i].remaining = max(0, act.inFlight[i].end.Sub(now))
		}
	}
	if s.rec.rows[act.task-1].utilisation > 0 {
		s.rec.setBusy(now, act.task, 0)
	}
	act.state = to
	act.wakeRequested = false
}

// suspend pauses a task and schedules the end of the suspend operation.
func (s *simulation) suspend(now work.Time, o work.Owner) {
	s.pauseProgress(now, o.Task, false) // The process does not exit.
	if act := s.activities[o.Task-1]; act != nil {
		s.freeze(now, act, asleep)
		if len(act.inFlight) > 0 || act.next < act.arrived { // It was preempted, or a request raced with parking.
			s.events.add(now, 0, wakeNeeded, act.eventOwner())
		}
	}
	s.events.add(now, s.parkCost(o.Task).Suspend, suspended, o)
}

// resumeActivity continues a suspended task's phase or requests.
func (s *simulation) resumeActivity(now work.Time, act *activity, evs *eventBatch) {
	if act == nil || act.state != asleep {
		return
	}
	act.generation++
	act.state = running
	act.wakeRequested = false
	act.sampledAt = now
	if len(act.trace.Phases) > 0 {
		if act.phase < 0 { // suspended before its first phase
			s.nextPhase(now, act, evs)
			return
		}
		s.setDemand(now, act.task, act.trace.Phases[act.phase].Compute)
		return
	}
	s.resumeRequests(now, act, evs)
}

// resumeRequests reschedules the requests that a suspension or a stop interrupted, and then starts queued ones.
func (s *simulation) resumeRequests(now work.Time, act *activity, evs *eventBatch) {
	for i := range act.inFlight {
		act.inFlight[i].end = now.Add(act.inFlight[i].remaining)
		s.events.add(now, act.inFlight[i].remaining, requestServed, act.eventOwner())
	}
	s.serve(now, act, evs)
}

// stopActivity handles a stopped process. Its in-flight requests lose their progress.
func (s *simulation) stopActivity(now work.Time, id work.TaskID) {
	act := s.activities[id-1]
	if act == nil {
		return
	}
	s.freeze(now, act, absent)
	for i := range act.inFlight {
		act.inFlight[i].remaining = act.inFlight[i].serviceTime
	}
}

// onLifetimeEnd makes a task exit, or cancels it if it is parked or queued.
func (s *simulation) onLifetimeEnd(now work.Time, act *activity, evs *eventBatch) {
	s.recordUnstartedRequests(now, act)
	act.expired = true
	previous := act.state
	s.freeze(now, act, absent)
	if previous == running || previous == loading {
		evs.addReport(exited, act.owner)
		return
	}
	evs.add(engine.Cancel{Task: act.task, By: "the end of its time"})
}

// recordUnstartedRequests records the wait so far of each request that never started.
func (s *simulation) recordUnstartedRequests(now work.Time, act *activity) {
	for ; act.next < act.arrived; act.next++ {
		s.rec.usage.recordWait(now.Sub(simStart.Add(act.trace.Requests[act.next].At)))
	}
}

// constantUtilisation returns the utilisation of a task without an activity, and 0 for a task with one.
func (s *simulation) constantUtilisation(id work.TaskID) float64 {
	if s.activities[id-1] != nil {
		return 0
	}
	if u := s.traceTask(id).Utilisation; u >= 0 { // It is negative if the trace does not say.
		return u
	}
	return 1
}
