package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// deadlines derives timers from the state of tasks, leases and pools.
//
// Timers are never cancelled. A change of state just adds a new timer, and isCurrent discards those that no longer match
// the state. A lease is a task's allocation. To park a task is to suspend it and lend its GPUs until it is woken.
type deadlines struct {
	*env
}

// recoveryGrace is how long the backends have after a server restart to report on their processes before deadlines are
// enforced.
const recoveryGrace = time.Minute

// setLeaseTimers sets all timers of a task's current lease.
func (dl *deadlines) setLeaseTimers(l *Lease) {
	t := l.task
	if t.PlannedRestart != nil {
		dl.timers.Add(t.PlannedRestart.At, timer.PlannedRestart, t.owner())
	}
	dl.setRunLimitTimer(t)
	dl.setAllocationTimer(l)
}

// setRunLimitTimer sets the timer for a running task's time limit, or for the warning before it.
func (dl *deadlines) setRunLimitTimer(t *Task) {
	switch at, o := t.RunDeadline(), t.owner(); {
	case at == 0: // It has no deadline.
	case t.hasPoolLimit() && at != t.AnnouncedDeadlines.RunDeadline:
		// The pool set the limit, and the task has not been warned of this deadline yet.
		dl.timers.Add(at.Add(-warningLead(t.RunTimeLimit())), timer.Warn, o)
	default:
		dl.timers.Add(at, timer.RunLimit, o)
	}
}

// setPoolTimers resets the timers of a pool's running tasks after its limits changed.
func (dl *deadlines) setPoolTimers(p *pool) {
	for _, t := range dl.tasks { // map order is irrelevant: the timer heap sorts them
		if t.pool != p {
			continue
		}
		dl.setRunLimitTimer(t)
		if t.IsIdle() {
			dl.setIdleTimers(t)
		}
	}
}

// setIdleTimers sets a timer for each time at which an action on an idle task may become due: parking, a warning, an
// idle limit, or the end of its cooldown.
func (dl *deadlines) setIdleTimers(t *Task) {
	o := t.owner()
	// The first is when the task has been idle for as long as it takes to park and wake it.
	times := []work.Time{t.Utilisation.Since.Add(dl.ParkCost(t).Total())}
	if until := t.idleDeadline(); until > 0 {
		times = append(times, until, until.Add(-warningLead(until.Sub(t.Utilisation.Since))))
	}
	if after := t.pool.Elastic.IdleTimeout[classOf(t)]; after > 0 {
		// If the task's terminal was detached later, the timeout also runs from then.
		times = append(times, t.Utilisation.Since.Add(after), t.detachedDeadline())
	}
	if t.LastMovedAt != 0 { // A move (a park, wake, resize or migration) starts a cooldown before the next one.
		times = append(times, t.LastMovedAt.Add(t.cooldown()))
	}
	for _, at := range times {
		if at > dl.now {
			dl.timers.Add(at, timer.Idle, o)
		}
	}
}

// idleRecheck is how often an idle task is reconsidered while nothing can be done with it.
const idleRecheck = time.Minute

// setIdleRecheckTimer sets a timer to reconsider an idle task, if its idle action or a deadline can still take its GPUs away.
func (dl *deadlines) setIdleRecheckTimer(t *Task) {
	action := t.idleAction()
	releasesGPUs := action == work.IdlePark || action == work.IdleStop ||
		action == work.IdleYield // It is requeued when another task needs its GPUs.
	if releasesGPUs || t.idleDeadline() > 0 || t.detachedDeadline() > 0 {
		dl.timers.Add(dl.now.Add(idleRecheck), timer.Idle, t.owner())
	}
}

// resizeInterval is how often running tasks are considered for resizing.
const resizeInterval = time.Minute

func (dl *deadlines) setResizeTimer(p *pool) {
	if len(p.resizable) > 0 && p.nextResizeAt <= dl.now {
		p.nextResizeAt = dl.now.Add(resizeInterval)
		dl.timers.Add(p.nextResizeAt, timer.Resize, work.Owner{Member: p.number}) // Member carries the pool's number.
	}
}

// setReservationTimers sets the timers for a reservation's review, when it is recomputed, and for its start, when
// backfilled tasks must leave.
func (dl *deadlines) setReservationTimers(r *Reservation) {
	dl.timers.Add(r.reviewAt(), timer.ReservationReview, work.Owner{Task: r.Task})
}

func (dl *deadlines) setBackoffTimer(t *Task) {
	if at := dl.backoffUntil(t); at > 0 {
		dl.timers.Add(at, timer.Backoff, work.Owner{Task: t.ID})
	}
}

func (dl *deadlines) setAllocationTimer(l *Lease) {
	if dl.cfg.AllocTimeout > 0 {
		dl.timers.Add(dl.allocDeadline(l), timer.Alloc, l.owner(0))
	}
}

// resumeSlack is added to a resume's timeout, because giving up loses all of the task's work.
const resumeSlack = 10 * time.Minute

// allocDeadline is when a starting lease times out unless it reports progress.
func (dl *deadlines) allocDeadline(l *Lease) work.Time {
	deadline := max(l.Since, l.LastProgressAt).Add(dl.cfg.AllocTimeout)
	if l.waking() && l.phase() == PhaseResuming {
		// The default copy rate is used, because the measured one may change after the timer is set.
		deadline = deadline.Add(elastic.ParkCost(dl.gpuMemory(l.task)).Resume + resumeSlack)
	}
	return deadline
}

// NextDeadline is the latest time at which the engine needs a Tick, if it needs one.
func (e *Engine) NextDeadline() (work.Time, bool) {
	for len(e.env.timers.All()) > 0 {
		if first := e.env.timers.All()[0]; e.isCurrent(first) {
			return first.At, true
		}
		e.env.timers.Pop()
	}
	return 0, false
}

// DeadlineBefore returns NextDeadline and whether it is before t. It is cheaper than NextDeadline when no timer is due
// before t.
func (e *Engine) DeadlineBefore(t work.Time) (work.Time, bool) {
	if !e.env.timers.Due(t - 1) {
		return 0, false
	}
	at, ok := e.NextDeadline()
	return at, ok && at < t
}

func (e *Engine) fireTimers() {
	for e.env.timers.Due(e.env.now) {
		t := e.env.timers.Pop()
		// During the recovery grace period, timers that enforce deadlines are dropped.
		if e.isCurrent(t) && (e.env.now >= e.env.recoveryGraceEnd || !enforcesDeadline(t.Kind)) {
			e.fire(t)
		}
	}
}

// enforcesDeadline reports whether timers of this kind can stop, park or restart a task.
func enforcesDeadline(k timer.Kind) bool {
	return k == timer.Alloc || k == timer.RunLimit || k == timer.PlannedRestart || k == timer.Idle
}

// isCurrent reports whether a timer still matches the state that it was set for. Timers are never cancelled, so stale
// ones must be skipped. Those that are not about a task reuse Owner.Member for a pool or GPU number, and Owner.Task for
// a booking ID.
func (e *Engine) isCurrent(t timer.Timer) bool {
	switch t.Kind {
	case timer.Resize:
		return e.pools.all[t.Owner.Member].nextResizeAt == t.At
	case timer.QuarantineEnd:
		return e.inventory.Health(t.Owner.Member).QuarantinedUntil == t.At
	case timer.Booking:
		b := e.bookings.Get(uint64(t.Owner.Task))
		return b != nil && b.ReviewAt == t.At
	case timer.ClaimEnd:
		return t.At == e.claims.nextEnd
	case timer.RecoveryGraceEnd:
		return t.At == e.env.recoveryGraceEnd
	case timer.TTLStopwatches:
		return e.ttl.stale && t.At == e.ttl.nextUpdate
	}

	// All other kinds of timers are about a task.
	task, l := e.env.tasks[t.Owner.Task], e.env.leaseOf(t.Owner)
	if task == nil {
		return false
	}
	switch t.Kind {
	case timer.TTL:
		return task.mayExpire() && task.ttl.due == t.At
	case timer.Alloc:
		return l != nil && !l.Closing && (task.State == work.Starting || l.waking()) && e.deadlines.allocDeadline(l) == t.At
	case timer.Lease:
		return l != nil && !l.Closing && l.Expires != 0
	case timer.Retry:
		_, p := e.env.part(t.Owner)
		return p != nil && p.Phase != PhaseFreed && p.RetryAt == t.At
	case timer.RunLimit:
		return task.Epoch == t.Owner.Epoch &&
			(!task.hasPoolLimit() || task.AnnouncedDeadlines.RunDeadline == t.At) && // A pool's limit is enforced only after a warning.
			task.RunDeadline() == t.At && !task.lease.Closing
	case timer.Warn:
		return task.RunDeadline() != 0 && task.Epoch == t.Owner.Epoch &&
			task.hasPoolLimit() && task.AnnouncedDeadlines.RunDeadline != task.RunDeadline() && // A warning is still owed.
			task.RunDeadline().Add(-warningLead(task.RunTimeLimit())) == t.At && // The deadline has not moved.
			!task.lease.Closing
	case timer.ReservationReview:
		r := task.Reservation()
		return r != nil && r.reviewAt() == t.At
	case timer.Preempt:
		return task.inQueue && task.nextPreemptAt == t.At
	case timer.Idle:
		return task.IsIdle() && task.IsRunning() && task.Utilisation.Since < t.At
	case timer.PlannedRestart:
		return task.PlannedRestart != nil && task.Epoch == t.Owner.Epoch && task.PlannedRestart.At == t.At
	case timer.Backoff:
		return task.IsQueued() && task.inQueue && e.env.backoffUntil(task) == t.At
	case timer.Begin:
		return task.IsQueued() && task.Deferred && task.Spec.Begin == t.At
	}
	return false
}

// fire routes a timer to the component that handles it.
func (e *Engine) fire(t timer.Timer) {
	task, l := e.env.tasks[t.Owner.Task], e.env.leaseOf(t.Owner)
	switch t.Kind {
	case timer.TTL:
		e.ttl.checkTTL(task)
	case timer.TTLStopwatches: // handled by updateTTLs at the end of this Step
	case timer.Alloc:
		e.sites.allocTimedOut(l)
	case timer.Lease:
		e.externalLeases.expire(l)
	case timer.Retry:
		e.sites.retry(t.Owner)
	case timer.RunLimit:
		e.taskControl.enforceTimeLimit(task)
	case timer.Begin:
		e.step.emit(StartTimeReached{task.ID})
	case timer.Warn:
		e.taskControl.warnOfTimeLimit(task)
	case timer.ReservationReview, timer.Backoff, timer.Preempt:
		e.pools.requestPass(task.pool)
	case timer.ClaimEnd:
		e.pools.requestPassInAllPools()
	case timer.Idle:
		e.idle.handleIdle(task)
	case timer.Resize:
		e.elasticity.growOrRequestPass(e.pools.all[t.Owner.Member])
	case timer.PlannedRestart:
		e.elasticity.executePlannedRestart(task)
	case timer.QuarantineEnd:
		e.quarantine.release(t.Owner.Member)
	case timer.Booking:
		e.bookingPolicy.review(e.bookings.Get(uint64(t.Owner.Task)))
	case timer.RecoveryGraceEnd: // Set the leases' timers again, because fireTimers dropped those that came due.
		for _, t := range e.env.tasks { // map order is irrelevant: the timer heap sorts them
			if t.lease != nil {
				e.deadlines.setLeaseTimers(t.lease)
			}
		}
	}
}
