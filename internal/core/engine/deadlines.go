package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// deadlines derives timers from the state of tasks, leases and pools.
type deadlines struct {
	*env
}

// settlingTime is how long sites have after a restart to report on their programs.
const settlingTime = time.Minute

// watchLease sets all timers of a task's current lease.
func (dl *deadlines) watchLease(l *Lease) {
	t := l.task
	if t.Plan != nil {
		dl.timers.Add(t.Plan.At, timer.Plan, t.owner())
	}
	dl.watchRun(t)
	dl.watchAllocation(l)
}

// watchRun sets the timer for a running task's time limit, or for the warning before it.
func (dl *deadlines) watchRun(t *Task) {
	switch at, o := t.runsUntil(), t.owner(); {
	case at == 0:
	case t.hasPoolLimit() && at != t.Warnings.Run:
		dl.timers.Add(at.Add(-warningLead(t.maxRun())), timer.Warn, o)
	default:
		dl.timers.Add(at, timer.RunLimit, o)
	}
}

// watchPool resets the timers of a pool's running tasks after its limits changed.
func (dl *deadlines) watchPool(p *pool) {
	for _, t := range dl.tasks { // order: the timer heap sorts them
		if t.pool != p {
			continue
		}
		dl.watchRun(t)
		if t.Use.Kind == elastic.Idle {
			dl.watchIdle(t)
		}
	}
}

// watchIdle sets a timer for each time at which an idle task may become worth acting on.
func (dl *deadlines) watchIdle(t *Task) {
	o := t.owner()
	at := []work.Time{t.Use.Since.Add(dl.parkCost(t).Total())}
	if until := t.idlesUntil(); until > 0 {
		at = append(at, until, until.Add(-warningLead(until.Sub(t.Use.Since))))
	}
	if after := t.pool.Elastic.After[classOf(t)]; after > 0 {
		at = append(at, t.Use.Since.Add(after), t.unattendedUntil())
	}
	if t.Moved != 0 {
		at = append(at, t.Moved.Add(t.cooldown()))
	}
	for _, at := range at {
		if at > dl.now {
			dl.timers.Add(at, timer.Idle, o)
		}
	}
}

// idleRecheck is how often an idle task is reconsidered while nothing can be done with it.
const idleRecheck = time.Minute

func (dl *deadlines) recheckIdle(t *Task) {
	if a := t.onIdle(); a == work.IdlePark || a == work.IdleStop || a == work.IdleYield || t.idlesUntil() > 0 || t.unattendedUntil() > 0 {
		dl.timers.Add(dl.now.Add(idleRecheck), timer.Idle, t.owner())
	}
}

// resizeInterval is how often running tasks are considered for resizing.
const resizeInterval = time.Minute

func (dl *deadlines) watchResizable(p *pool) {
	if len(p.resizable) > 0 && p.nextResizeAt <= dl.now {
		p.nextResizeAt = dl.now.Add(resizeInterval)
		dl.timers.Add(p.nextResizeAt, timer.Resize, work.Owner{Member: p.number})
	}
}

// watchReservation sets the timers for a reservation's review and for its start, when backfilled tasks must leave.
func (dl *deadlines) watchReservation(r *Reservation) {
	dl.timers.Add(r.reviewAt(), timer.Review, work.Owner{Task: r.Task})
	if !r.preempts() && r.At > r.Made && r.At < r.reviewAt() {
		dl.timers.Add(r.At, timer.Review, work.Owner{Task: r.Task})
	}
}

func (dl *deadlines) watchBackoff(t *Task) {
	if at := dl.backoffUntil(t); at > 0 {
		dl.timers.Add(at, timer.Backoff, work.Owner{Task: t.ID})
	}
}

func (dl *deadlines) watchAllocation(l *Lease) {
	if dl.cfg.AllocTimeout > 0 {
		dl.timers.Add(dl.allocDeadline(l), timer.Alloc, l.owner(0))
	}
}

// resumeSlack is added to a resume's timeout, because giving up loses all of the task's work.
const resumeSlack = 10 * time.Minute

// allocDeadline is when a starting lease times out unless it reports progress.
func (dl *deadlines) allocDeadline(l *Lease) work.Time {
	by := max(l.Since, l.Progress).Add(dl.cfg.AllocTimeout)
	if l.waking() && l.Parts[0].Phase == PhaseResuming {
		// The default copy rate is used, because the measured one may change after the timer is set.
		by = by.Add(elastic.ParkPrice(dl.gpuMemory(l.task)).Resume + resumeSlack)
	}
	return by
}

// NextDeadline is the latest time at which the engine needs a Tick, if it needs one.
func (e *Engine) NextDeadline() (work.Time, bool) {
	for len(e.timers.All()) > 0 {
		if first := e.timers.All()[0]; e.isCurrent(first) {
			return first.At, true
		}
		e.timers.Pop()
	}
	return 0, false
}

// DeadlineBefore is NextDeadline if that is before t. It is cheaper when no timer is that near.
func (e *Engine) DeadlineBefore(t work.Time) (work.Time, bool) {
	if !e.timers.Due(t - 1) {
		return 0, false
	}
	at, wants := e.NextDeadline()
	return at, wants && at < t
}

func (e *Engine) fireTimers() {
	for e.timers.Due(e.now) {
		t := e.timers.Pop()
		if e.isCurrent(t) && (e.now >= e.settledAt || !enforcesDeadline(t.Kind)) {
			e.fire(t)
		}
	}
}

// enforcesDeadline reports whether a timer takes something from a task because time has passed.
func enforcesDeadline(k timer.Kind) bool {
	return k == timer.Alloc || k == timer.RunLimit || k == timer.Plan || k == timer.Idle
}

// isCurrent reports whether a timer still matches the state that it was set for.
func (e *Engine) isCurrent(t timer.Timer) bool {
	switch t.Kind {
	case timer.Resize:
		return e.pools.all[t.Owner.Member].nextResizeAt == t.At
	case timer.GPU:
		return e.inventory.Health(t.Owner.Member).Until == t.At
	case timer.Booking:
		b := e.bookings.Get(uint64(t.Owner.Task))
		return b != nil && b.ReviewAt == t.At
	case timer.Settled:
		return t.At == e.settledAt
	case timer.TTLClocks:
		return e.ttl.stale && t.At == e.ttl.next
	}
	x, l := e.tasks[t.Owner.Task], e.leaseAt(t.Owner.Task, t.Owner.Epoch)
	if x == nil {
		return false
	}
	switch t.Kind {
	case timer.TTL:
		return x.mayExpire() && x.ttl.due == t.At
	case timer.Alloc:
		return l != nil && !l.Closing && (x.State == work.Starting || l.waking()) && e.deadlines.allocDeadline(l) == t.At
	case timer.Lease:
		return l != nil && !l.Closing && l.Expires != 0
	case timer.Retry:
		_, p := e.part(t.Owner)
		return p != nil && p.Phase != PhaseFreed && p.Retry == t.At
	case timer.RunLimit:
		return x.Epoch == t.Owner.Epoch && (!x.hasPoolLimit() || x.Warnings.Run == t.At) && x.runsUntil() == t.At && !x.lease.Closing
	case timer.Warn:
		return x.runsUntil() != 0 && x.Epoch == t.Owner.Epoch && x.hasPoolLimit() && x.Warnings.Run != x.runsUntil() && x.runsUntil().Add(-warningLead(x.maxRun())) == t.At && !x.lease.Closing
	case timer.Review:
		r := x.reservation()
		return r != nil && (r.reviewAt() == t.At || !r.preempts() && r.At == t.At)
	case timer.Preempt:
		return x.inQueue && (x.nextPreemptAt == t.At || x.nextReserveAt == t.At || x.pool.nextReserveAt == t.At)
	case timer.Idle:
		return x.Use.Kind == elastic.Idle && x.State == work.StateRunning && x.Use.Since < t.At
	case timer.Plan:
		return x.Plan != nil && x.Epoch == t.Owner.Epoch && x.Plan.At == t.At
	case timer.Backoff:
		return x.State == work.Queued && x.inQueue && e.backoffUntil(x) == t.At
	case timer.Begin:
		return x.State == work.Queued && x.Deferred && x.Spec.Begin == t.At
	}
	return false
}

// fire routes a timer to the component that handles it.
func (e *Engine) fire(t timer.Timer) {
	x, l := e.tasks[t.Owner.Task], e.leaseAt(t.Owner.Task, t.Owner.Epoch)
	switch t.Kind {
	case timer.TTL:
		e.ttl.checkTTL(x)
	case timer.TTLClocks: // at the end of this Step
	case timer.Alloc:
		e.sites.allocTimedOut(l)
	case timer.Lease:
		e.clients.expire(l)
	case timer.Retry:
		e.sites.retry(t.Owner)
	case timer.RunLimit:
		e.taskControl.enforceTimeLimit(x)
	case timer.Begin:
		e.emit(BeginReached{x.ID})
	case timer.Warn:
		e.taskControl.warnOfTimeLimit(x)
	case timer.Review, timer.Backoff, timer.Preempt:
		e.pools.wake(x.pool)
	case timer.Idle:
		e.idle.handleIdle(x)
	case timer.Resize:
		e.elasticity.review(e.pools.all[t.Owner.Member])
	case timer.Plan:
		e.elasticity.executePlan(x)
	case timer.GPU:
		e.quarantine.release(t.Owner.Member)
	case timer.Booking:
		e.bookingPolicy.review(e.bookings.Get(uint64(t.Owner.Task)))
	case timer.Settled:
		for _, t := range e.tasks { // order: the timer heap sorts them
			if t.lease != nil {
				e.deadlines.watchLease(t.lease)
			}
		}
	}
}
