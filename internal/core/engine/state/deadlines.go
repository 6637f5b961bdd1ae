package state

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Deadlines derives timers from the state of tasks, leases and pools.
//
// Timers are never cancelled. A change of state just adds a new timer, and Engine.isCurrent discards those that no longer
// match the state. A lease is a task's allocation. To park a task is to suspend it and lend its GPUs until it is woken.
type Deadlines struct {
	*Env
}

// SetLeaseTimers sets all timers of a task's current lease.
func (dl *Deadlines) SetLeaseTimers(l *Lease) {
	t := l.OwningTask
	if t.PlannedRestart != nil {
		dl.Timers.Add(t.PlannedRestart.At, timer.PlannedRestart, t.owner())
	}
	dl.setRunLimitTimer(t)
	dl.setAllocationTimer(l)
}

// setRunLimitTimer sets the timer for a running task's time limit, or for the warning before it.
func (dl *Deadlines) setRunLimitTimer(t *Task) {
	switch at, o := t.RunDeadline(), t.owner(); {
	case at == 0: // It has no deadline.
	case t.HasPoolLimit() && at != t.AnnouncedDeadlines.RunDeadline:
		// The pool set the limit, and the task has not been warned of this deadline yet.
		dl.Timers.Add(at.Add(-WarningLead(t.RunTimeLimit())), timer.Warn, o)
	default:
		dl.Timers.Add(at, timer.RunLimit, o)
	}
}

// setPoolTimers resets the timers of a pool's running tasks after its limits changed.
func (dl *Deadlines) setPoolTimers(p *Pool) {
	for _, t := range dl.Tasks { // map order is irrelevant: the timer heap sorts them
		if t.Pool != p {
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
func (dl *Deadlines) setIdleTimers(t *Task) {
	o := t.owner()
	// The first is when the task has been idle for as long as it takes to park and wake it.
	times := []work.Time{t.Utilisation.Since.Add(dl.ParkCost(t).Total())}
	if until := t.IdleDeadline(); until > 0 {
		times = append(times, until, until.Add(-WarningLead(until.Sub(t.Utilisation.Since))))
	}
	if after := t.Pool.Elastic.IdleTimeout[ClassOf(t)]; after > 0 {
		// If the task's terminal was detached later, the timeout also runs from then.
		times = append(times, t.Utilisation.Since.Add(after), t.DetachedDeadline())
	}
	if t.LastMovedAt != 0 { // A move (a park, wake, resize or migration) starts a cooldown before the next one.
		times = append(times, t.LastMovedAt.Add(t.Cooldown()))
	}
	for _, at := range times {
		if at > dl.Now {
			dl.Timers.Add(at, timer.Idle, o)
		}
	}
}

// idleRecheck is how often an idle task is reconsidered while nothing can be done with it.
const idleRecheck = time.Minute

// SetIdleRecheckTimer sets a timer to reconsider an idle task, if its idle action or a deadline can still take its GPUs away.
func (dl *Deadlines) SetIdleRecheckTimer(t *Task) {
	action := t.IdleAction()
	releasesGPUs := action == work.IdlePark || action == work.IdleStop ||
		action == work.IdleYield // It is requeued when another task needs its GPUs.
	if releasesGPUs || t.IdleDeadline() > 0 || t.DetachedDeadline() > 0 {
		dl.Timers.Add(dl.Now.Add(idleRecheck), timer.Idle, t.owner())
	}
}

// resizeInterval is how often running tasks are considered for resizing.
const resizeInterval = time.Minute

// SetResizeTimer schedules the next look at the sizes of a pool's tasks, unless one is scheduled.
func (dl *Deadlines) SetResizeTimer(p *Pool) {
	if len(p.Resizable) > 0 && p.NextResizeAt <= dl.Now {
		p.NextResizeAt = dl.Now.Add(resizeInterval)
		dl.Timers.Add(p.NextResizeAt, timer.Resize, work.Owner{Member: p.number}) // Member carries the pool's number.
	}
}

// setReservationTimers sets the timers for a reservation's review, when it is recomputed, and for its start, when
// backfilled tasks must leave.
func (dl *Deadlines) setReservationTimers(r *Reservation) {
	dl.Timers.Add(r.NextReview(), timer.ReservationReview, work.Owner{Task: r.Task})
}

func (dl *Deadlines) setBackoffTimer(t *Task) {
	if at := dl.BackoffUntil(t); at > 0 {
		dl.Timers.Add(at, timer.Backoff, work.Owner{Task: t.ID})
	}
}

func (dl *Deadlines) setAllocationTimer(l *Lease) {
	if dl.Cfg.AllocTimeout > 0 {
		dl.Timers.Add(dl.AllocDeadline(l), timer.Alloc, l.Owner(0))
	}
}

// resumeSlack is added to a resume's timeout, because giving up loses all of the task's work.
const resumeSlack = 10 * time.Minute

// AllocDeadline is when a starting lease times out unless it reports progress.
func (dl *Deadlines) AllocDeadline(l *Lease) work.Time {
	deadline := max(l.Since, l.LastProgressAt).Add(dl.Cfg.AllocTimeout)
	if l.Waking() && l.Phase() == PhaseResuming {
		// The default copy rate is used, because the measured one may change after the timer is set.
		deadline = deadline.Add(elastic.ParkCost(dl.gpuMemory(l.OwningTask)).Resume + resumeSlack)
	}
	return deadline
}

// Retries back off exponentially between these bounds.
const (
	firstBackoff = 5 * time.Second
	maxBackoff   = 10 * time.Minute
)

// Backoff is the wait after so many failed tries. It doubles with each, up to maxBackoff.
func Backoff(tries int) time.Duration {
	return min(firstBackoff<<min(tries-1, 20), maxBackoff)
}

// IsAllocFailure reports whether c means that the site failed to start a task. Such a task is requeued, never failed. A
// bad command is not an allocation failure: it is reported as a start followed by an exit.
func IsAllocFailure(c work.Code) bool {
	return c == work.CreateSlicesFailed || c == work.StartFailed || c == work.AllocTimeout
}
