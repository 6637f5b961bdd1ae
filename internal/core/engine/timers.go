package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// recoveryGrace is how long the backends have after a server restart to report on their processes before deadlines are
// enforced.
const recoveryGrace = time.Minute

// NextDeadline is the latest time at which the engine needs a Tick, if it needs one.
func (e *Engine) NextDeadline() (work.Time, bool) {
	for len(e.env.Timers.All()) > 0 {
		if first := e.env.Timers.All()[0]; e.isCurrent(first) {
			return first.At, true
		}
		e.env.Timers.Pop()
	}
	return 0, false
}

// DeadlineBefore returns NextDeadline and whether it is before t. It is cheaper than NextDeadline when no timer is due
// before t.
func (e *Engine) DeadlineBefore(t work.Time) (work.Time, bool) {
	if !e.env.Timers.Due(t - 1) {
		return 0, false
	}
	at, ok := e.NextDeadline()
	return at, ok && at < t
}

func (e *Engine) fireTimers() {
	for e.env.Timers.Due(e.env.Now) {
		t := e.env.Timers.Pop()
		// During the recovery grace period, timers that enforce deadlines are dropped.
		if e.isCurrent(t) && (e.env.Now >= e.env.RecoveryGraceEnd || !enforcesDeadline(t.Kind)) {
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
		return e.pools.All[t.Owner.Member].NextResizeAt == t.At
	case timer.QuarantineEnd:
		return e.inventory.Health(t.Owner.Member).QuarantinedUntil == t.At
	case timer.Booking:
		b := e.bookings.Get(uint64(t.Owner.Task))
		return b != nil && b.ReviewAt == t.At
	case timer.ClaimEnd:
		return t.At == e.claims.NextEnd
	case timer.OverrideEnd:
		return e.quota.HasOverrideEndingAt(t.At)
	case timer.KeptLimitReview:
		return t.At == e.scheduler.NextKeptLimitReview
	case timer.RecoveryGraceEnd:
		return t.At == e.env.RecoveryGraceEnd
	case timer.TTLStopwatches:
		return e.ttl.Stale && t.At == e.ttl.NextUpdate
	}

	// All other kinds of timers are about a task.
	task, l := e.env.Tasks[t.Owner.Task], e.env.LeaseOf(t.Owner)
	if task == nil {
		return false
	}
	switch t.Kind {
	case timer.TTL:
		return task.MayExpire() && task.TTL.Due == t.At
	case timer.Alloc:
		return l != nil && !l.Closing && (task.State == work.Starting || l.Waking()) && e.deadlines.AllocDeadline(l) == t.At
	case timer.Lease:
		return l != nil && !l.Closing && l.Expires != 0
	case timer.Retry:
		_, p := e.env.Part(t.Owner)
		return p != nil && p.Phase != PhaseFreed && p.RetryAt == t.At
	case timer.RunLimit:
		return task.Epoch == t.Owner.Epoch &&
			(!task.HasPoolLimit() || task.AnnouncedDeadlines.RunDeadline == t.At) && // A pool's limit is enforced only after a warning.
			task.RunDeadline() == t.At && !task.CurrentLease.Closing
	case timer.Warn:
		return task.RunDeadline() != 0 && task.Epoch == t.Owner.Epoch &&
			task.HasPoolLimit() && task.AnnouncedDeadlines.RunDeadline != task.RunDeadline() && // A warning is still owed.
			task.RunDeadline().Add(-state.WarningLead(task.RunTimeLimit())) == t.At && // The deadline has not moved.
			!task.CurrentLease.Closing
	case timer.ReservationReview:
		r := task.Reservation()
		return r != nil && r.NextReview() == t.At
	case timer.Preempt:
		return task.InQueue && task.NextPreemptAt == t.At
	case timer.Idle:
		return task.IsIdle() && task.IsRunning() && task.Utilisation.Since < t.At
	case timer.PlannedRestart:
		return task.PlannedRestart != nil && task.Epoch == t.Owner.Epoch && task.PlannedRestart.At == t.At
	case timer.Backoff:
		return task.IsQueued() && task.InQueue && e.env.BackoffUntil(task) == t.At
	case timer.Begin:
		return task.IsQueued() && task.Deferred && task.Spec.Begin == t.At
	}
	return false
}

// fire routes a timer to the component that handles it.
func (e *Engine) fire(t timer.Timer) {
	task, l := e.env.Tasks[t.Owner.Task], e.env.LeaseOf(t.Owner)
	switch t.Kind {
	case timer.TTL:
		e.ttl.CheckTTL(task)
	case timer.TTLStopwatches: // handled by UpdateTTLs at the end of this Step
	case timer.Alloc:
		e.sites.AllocTimedOut(l)
	case timer.Lease:
		e.externalLeases.Expire(l)
	case timer.Retry:
		e.sites.Retry(t.Owner)
	case timer.RunLimit:
		e.taskControl.EnforceTimeLimit(task)
	case timer.Begin:
		e.step.Emit(StartTimeReached{Task: task.ID})
	case timer.Warn:
		e.taskControl.WarnOfTimeLimit(task)
	case timer.ReservationReview, timer.Backoff, timer.Preempt:
		e.pools.RequestPass(task.Pool)
	case timer.ClaimEnd, timer.KeptLimitReview:
		e.pools.RequestPassInAllPools()
	case timer.OverrideEnd:
		e.reviewOverrides()
	case timer.Idle:
		e.idle.HandleIdle(task)
	case timer.Resize:
		e.elasticity.GrowOrRequestPass(e.pools.All[t.Owner.Member])
	case timer.PlannedRestart:
		e.elasticity.ExecutePlannedRestart(task)
	case timer.QuarantineEnd:
		e.quarantine.Release(t.Owner.Member)
	case timer.Booking:
		e.bookingPolicy.Review(e.bookings.Get(uint64(t.Owner.Task)))
	case timer.RecoveryGraceEnd: // Set the leases' timers again, because fireTimers dropped those that came due.
		for _, t := range e.env.Tasks { // map order is irrelevant: the timer heap sorts them
			if t.CurrentLease != nil {
				e.deadlines.SetLeaseTimers(t.CurrentLease)
			}
		}
	}
}
