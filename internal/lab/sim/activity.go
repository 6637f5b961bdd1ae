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
// A task with requests lives for its Duration from its first start, parked or not. Each process start begins with
// loading, which is reported as busy so that the task is not parked. It then serves requests in order, up to its
// class's concurrency. A new request wakes a suspended task. In-flight requests pause during a suspension, and
// lose their progress if the process is stopped.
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
	woken          bool
	begun          bool // the lifetime has started
	expired        bool

	arrived, next              int // the numbers of requests that have arrived and started
	inFlight                   []request
	totalLatency, totalService time.Duration // sums over completed requests
	phase                      int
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
		OnIdle:   map[work.Class]work.IdleAction{work.Interactive: work.IdlePark, work.Inference: work.IdlePark},
		After:    map[work.Class]time.Duration{work.Interactive: idle, work.Inference: idle},
		Cooldown: 5 * time.Second,
	}
}

// pools returns the cluster's pools in a mode. The thrashing guard is off by default, so that results show the
// full number of moves.
func (s Setup) pools(mode work.PoolMode) []work.Pool {
	pools := slices.Clone(s.Pools)
	if len(pools) == 0 {
		x := s.Elastic
		if x.OnIdle == nil && mode == work.Dynamic {
			park := ParkAfter(10 * time.Minute)
			x.OnIdle = park.OnIdle
			x.After = park.After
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

// trackActivity creates the activity of a submitted task, if the trace has requests or phases for it.
func (s *simulation) trackActivity(now work.Time, id work.TaskID, x *workload.Task) {
	if len(x.Requests) == 0 && len(x.Phases) == 0 {
		return
	}
	l := &activity{trace: x, task: id}
	s.activities[id-1] = l
	s.rec.usage.known = true
	s.scheduleNextRequest(now, l)
}

func (s *simulation) scheduleNextRequest(now work.Time, l *activity) {
	if l.arrived < len(l.trace.Requests) {
		at := max(epoch.Add(l.trace.Requests[l.arrived].At), now)
		s.due.add(now, at.Sub(now), requestArrived, work.Owner{Task: l.task})
	}
}

func (l *activity) eventOwner() work.Owner { return work.Owner{Task: l.task, Epoch: l.generation} }

// startActivity handles a process start. It reports whether the activity, not the caller, schedules the exit.
func (s *simulation) startActivity(now work.Time, o work.Owner) bool {
	l := s.activities[o.Task-1]
	if l == nil {
		return false
	}
	if o.Member == 0 {
		l.generation++
		l.owner = o
		l.state = loading
		l.sampledAt = now
		l.phase = -1
		s.due.add(now, l.trace.Load+s.restoreTime(o.Task), loaded, l.eventOwner())
	}
	if len(l.trace.Requests) == 0 {
		return false
	}
	if !l.begun {
		l.begun = true
		s.due.add(now, l.trace.Duration, lifetimeEnded, work.Owner{Task: l.task})
	}
	return true
}

// handleActivityEvent dispatches an event of firstActivityKind or later.
func (s *simulation) handleActivityEvent(now work.Time, x timedEvent, evs *eventBatch) {
	if x.kind == idleScan {
		s.scanIdle(now, evs)
		return
	}
	l := s.activities[x.owner.Task-1]
	switch x.kind {
	case workDone:
		s.onWorkDone(now, x, evs)
	case resized:
		evs.list = append(evs.list, engine.ResizeDone{Owner: x.owner})
	case phaseEnded:
		if p := s.progress[x.owner.Task]; p != nil && p.phaseSeq == x.seq {
			s.nextPhase(now, l, evs)
		}
	case suspended:
		evs.list = append(evs.list, engine.SuspendDone{Owner: x.owner})
	case resumed:
		evs.list = append(evs.list, engine.ResumeDone{Owner: x.owner})
		s.resumeProgress(now, x.owner.Task)
		s.resumeActivity(now, l, evs)
	case requestArrived:
		s.onRequest(now, l, evs)
	case lifetimeEnded:
		s.onLifetimeEnd(now, l, evs)
	case idleCheck:
		if l.state == running && x.owner.Epoch == l.idleGeneration && len(l.inFlight) == 0 {
			s.reportUsage(now, l, 0, evs)
			s.scheduleIdleScan(now)
		}
	default:
		if x.owner.Epoch == l.generation {
			s.handleProcessEvent(now, l, x.kind, evs)
		}
	}
}

// handleProcessEvent handles an event that belongs to the activity's current generation.
func (s *simulation) handleProcessEvent(now work.Time, l *activity, kind eventKind, evs *eventBatch) {
	switch kind {
	case loaded:
		l.state = running
		s.reportUsage(now, l, 1, evs)
		if len(l.trace.Phases) > 0 {
			s.nextPhase(now, l, evs)
			return
		}
		s.serve(now, l, evs)
	case requestServed:
		i := slices.IndexFunc(l.inFlight, func(r request) bool { return r.end <= now })
		if i < 0 {
			return
		}
		r := l.inFlight[i]
		l.inFlight = slices.Delete(l.inFlight, i, i+1)
		l.totalLatency += now.Sub(r.arrival)
		l.totalService += r.serviceTime
		s.rec.usage.recordCompletion(now.Sub(r.arrival), r.serviceTime)
		s.serve(now, l, evs)
	case wakeNeeded:
		s.wake(l, evs)
	default:
	}
}

func (s *simulation) onRequest(now work.Time, l *activity, evs *eventBatch) {
	if l.expired {
		return
	}
	l.arrived++
	s.rec.usage.requests++
	s.scheduleNextRequest(now, l)
	switch l.state {
	case running:
		s.serve(now, l, evs)
	case asleep:
		s.wake(l, evs)
	case absent, loading: // The request stays queued.
	}
}

func (s *simulation) wake(l *activity, evs *eventBatch) {
	if l.state == asleep && !l.woken && !l.expired {
		l.woken = true
		evs.list = append(evs.list, engine.Wake{Task: l.task, By: "a request"})
	}
}

// serve starts queued requests up to the concurrency limit, and reports changes between busy and idle.
func (s *simulation) serve(now work.Time, l *activity, evs *eventBatch) {
	concurrency := InferenceConcurrency
	if l.trace.Class == workload.Interactive {
		concurrency = InteractiveConcurrency
	}
	for len(l.inFlight) < concurrency && l.next < l.arrived {
		r := l.trace.Requests[l.next]
		l.next++
		l.inFlight = append(l.inFlight, request{arrival: epoch.Add(r.At), end: now.Add(r.Duration), serviceTime: r.Duration})
		s.due.add(now, r.Duration, requestServed, l.eventOwner())
		s.rec.usage.recordStart(now.Sub(epoch.Add(r.At)))
	}
	switch wasBusy := s.rec.rows[l.task-1].busy > 0; {
	case len(l.inFlight) > 0 && !wasBusy:
		// Drop the preceding idle period: reporting it now could park the task just as it gets work.
		l.sampledAt = now
		s.reportUsage(now, l, 1, evs)
		s.rec.setBusy(now, l.task, 1)
	case len(l.inFlight) == 0:
		if wasBusy {
			s.reportUsage(now, l, 1, evs)
		}
		s.rec.setBusy(now, l.task, 0)
		l.sampledAt = now
		l.idleGeneration++
		s.due.add(now, firstIdleSample, idleCheck, work.Owner{Task: l.task, Epoch: l.idleGeneration})
	}
}

// nextPhase measures the phase that ends and begins the next.
func (s *simulation) nextPhase(now work.Time, l *activity, evs *eventBatch) {
	p := s.progress[l.task]
	if t := s.writer.Engine.Task(l.task); t == nil || t.State.Terminal() || l.state != running || p == nil {
		return
	}
	p.advance(now)
	if l.phase >= 0 {
		s.reportUsage(now, l, s.rec.rows[l.task-1].busy, evs)
	}
	l.phase = (l.phase + 1) % len(l.trace.Phases)
	p.phaseRemaining = max(l.trace.Phases[l.phase].For, time.Second)
	s.setDemand(now, l.task, l.trace.Phases[l.phase].Compute)
	s.scheduleCompletion(now, p)
}

// freeze pauses a task's in-flight requests and invalidates its scheduled events.
func (s *simulation) freeze(now work.Time, l *activity, to processState) {
	l.generation++
	l.idleGeneration++
	if l.state == running {
		for i := range l.inFlight {
			l.inFlight[i].remaining = max(0, l.inFlight[i].end.Sub(now))
		}
	}
	if s.rec.rows[l.task-1].busy > 0 {
		s.rec.setBusy(now, l.task, 0)
	}
	l.state = to
	l.woken = false
}

// suspend pauses a task and schedules the end of the suspend operation.
func (s *simulation) suspend(now work.Time, o work.Owner) {
	s.pauseProgress(now, o.Task, false)
	if l := s.activities[o.Task-1]; l != nil {
		s.freeze(now, l, asleep)
		if len(l.inFlight) > 0 || l.next < l.arrived { // It was preempted, or a request raced with parking.
			s.due.add(now, 0, wakeNeeded, l.eventOwner())
		}
	}
	s.due.add(now, s.parkPrice(o.Task).Suspend, suspended, o)
}

// resumeActivity continues a suspended task's phase or requests.
func (s *simulation) resumeActivity(now work.Time, l *activity, evs *eventBatch) {
	if l == nil || l.state != asleep {
		return
	}
	l.generation++
	l.state = running
	l.woken = false
	l.sampledAt = now
	if len(l.trace.Phases) > 0 {
		if l.phase < 0 { // it was suspended before it computed
			s.nextPhase(now, l, evs)
			return
		}
		s.setDemand(now, l.task, l.trace.Phases[l.phase].Compute)
		return
	}
	for i := range l.inFlight {
		l.inFlight[i].end = now.Add(l.inFlight[i].remaining)
		s.due.add(now, l.inFlight[i].remaining, requestServed, l.eventOwner())
	}
	s.serve(now, l, evs)
}

// stopActivity handles a stopped process. Its in-flight requests lose their progress.
func (s *simulation) stopActivity(now work.Time, id work.TaskID) {
	l := s.activities[id-1]
	if l == nil {
		return
	}
	s.freeze(now, l, absent)
	for i := range l.inFlight {
		l.inFlight[i].remaining = l.inFlight[i].serviceTime
	}
}

// onLifetimeEnd makes a task exit, or cancels it if it is parked or queued.
func (s *simulation) onLifetimeEnd(now work.Time, l *activity, evs *eventBatch) {
	s.recordUnstartedRequests(now, l)
	l.expired = true
	was := l.state
	s.freeze(now, l, absent)
	if was == running || was == loading {
		evs.addReport(exited, l.owner)
		return
	}
	evs.list = append(evs.list, engine.Cancel{Task: l.task, By: "the end of its time"})
}

// recordUnstartedRequests records the wait so far of each request that never started.
func (s *simulation) recordUnstartedRequests(now work.Time, l *activity) {
	for ; l.next < l.arrived; l.next++ {
		s.rec.usage.recordWait(now.Sub(epoch.Add(l.trace.Requests[l.next].At)))
	}
}

// constantUtilisation returns the utilisation of a task without an activity, and 0 for a task with one.
func (s *simulation) constantUtilisation(id work.TaskID) float64 {
	if s.activities[id-1] != nil {
		return 0
	}
	if u := s.traceTask(id).Utilisation; u >= 0 {
		return u
	}
	return 1
}
