package state

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A parked task is suspended and has given up its GPUs. Waking it continues the same attempt.
//
// Task.StartedAt is reset whenever a task starts running, including after a wake. Each stretch of running is added to
// PriorRunTime when it ends. Two other fields are parts of PriorRunTime, not additions to it:
//
//   - RunTimeBeforePark is the part that belongs to the current attempt. Parking keeps that work in memory.
//   - UncountedRunTime is the part from before the time limit was last renewed. It does not count against the limit.

// RunTime is how long the task has run over all attempts.
func (t *Task) RunTime(now work.Time) time.Duration {
	if !t.IsRunning() {
		return t.PriorRunTime
	}
	return t.PriorRunTime + now.Sub(t.StartedAt)
}

// endOfRun returns when the attempt that has just finished actually ended. That can be earlier than now, if the process
// exited while the server was down.
func (t *Task) endOfRun(now work.Time) work.Time {
	stillRunning := func(p *Part) bool { return p.Exit == nil }
	// A failed member ends the attempt. A successful one does so only if no other member is still running.
	if exit := t.CurrentLease.Exit; exit != nil && !(exit.OK() && t.CurrentLease.HasPart(stillRunning)) {
		delay := exit.ReportDelay
		for _, p := range t.CurrentLease.Parts { // After a restart, exits are reported in any order.
			if p.Exit != nil && p.Exit.ReportDelay > 0 {
				delay = min(delay, p.Exit.ReportDelay)
			}
		}
		return max(t.StartedAt, now.Add(-delay))
	}
	return now
}

// RealEnd is when a task ended, which is before Ended if the server was down then. It is 0 for an unfinished task.
func (t *Task) RealEnd() work.Time {
	if !t.HasEnded() {
		return 0
	}
	return t.Ended.Add(-t.EndReportedLate)
}

// savedWork is how much of the current attempt would survive if the task stopped now.
func (t *Task) savedWork(now work.Time) time.Duration {
	ran := t.RunTimeBeforePark
	if !t.IsParked() {
		ran += now.Sub(t.StartedAt)
	}
	switch {
	case t.RestartsToResize() || t.Spec.IsExternalLease(): // it checkpoints within its grace period
		return ran
	case t.CheckpointedAt > t.StartedAt:
		return t.RunTimeBeforePark + t.CheckpointedAt.Sub(t.StartedAt)
	case t.Spec.CheckpointInterval > 0: // Assume that it has checkpointed at its declared interval.
		return ran - ran%t.Spec.CheckpointInterval
	}
	return 0
}

// UnsavedWork is how much work the task would lose if it stopped now.
func (t *Task) UnsavedWork(now work.Time) time.Duration {
	return now.Sub(t.StartedAt) + t.RunTimeBeforePark - t.savedWork(now)
}

// GPUTime converts a duration to GPU milliseconds on everything that the task holds.
func (t *Task) GPUTime(d time.Duration) int64 {
	return d.Milliseconds() * int64(t.CurrentLease.Milli()) / 1000
}

// RunTimeLimit is the task's time limit over all attempts, or 0. Only an operator can lift the pool's limit.
func (t *Task) RunTimeLimit() time.Duration {
	if lowered := t.attemptLimit(); lowered > 0 {
		return lowered
	}
	requested, poolLimit := t.Spec.MaxRuntime, t.PoolLimit().MaxRun
	if !t.Spec.RuntimeLimitExempt && (requested == 0 || poolLimit > 0 && poolLimit < requested) {
		return poolLimit
	}
	return requested
}

// LimitUsed is how much of its time limit the task has used.
func (t *Task) LimitUsed(now work.Time) time.Duration { return t.RunTime(now) - t.UncountedRunTime }

// limitLeft is how much of its time limit was left when the task last started or stopped running.
func (t *Task) limitLeft() time.Duration {
	return t.RunTimeLimit() - (t.PriorRunTime - t.UncountedRunTime)
}

// renewsLimit reports whether a requeue for this reason gives the task its whole time limit again.
// A requeue at the time limit always does. With LimitPerAttempt so does any other, except for a resize or a move, which
// continues the same attempt.
func (t *Task) renewsLimit(code work.Code) bool {
	return code == work.TimeLimitReached ||
		t.Spec.LimitPerAttempt && code != work.Resized && code != work.Migrated
}

// LosesPosition reports whether a requeued task goes to the back of the queue. It does if a user requeued it, or if its
// own timeout or retry reset its time limit; otherwise it could evade the pool's limit and keep the GPUs indefinitely.
func (t *Task) LosesPosition() bool {
	code := t.Reason.Code
	return code == work.Requeued || code == work.TimeLimitReached || code == work.Retried && t.Spec.LimitPerAttempt
}

// HasPoolLimit reports whether the time limit is the pool's. Only then is the task warned first.
func (t *Task) HasPoolLimit() bool {
	return t.attemptLimit() == 0 && t.RunTimeLimit() != t.Spec.MaxRuntime
}

// RunDeadline is when a task reaches its time limit, or 0. A parked task has a deadline too, because it still holds
// CPUs and memory: it must be woken within its remaining time.
func (t *Task) RunDeadline() work.Time {
	since := t.StartedAt
	if t.IsParked() && !t.WakeRequested {
		since = t.LastMovedAt // For a parked task, this is when it was parked.
	} else if !t.IsRunning() {
		return 0
	}
	return t.deadlineFrom(since)
}

// deadlineFrom is when a task reaches its time limit if it runs from a time on, or 0.
func (t *Task) deadlineFrom(since work.Time) work.Time {
	switch {
	case t.RunTimeLimit() == 0:
		return 0
	case t.HasPoolLimit(): // Never stop it before the deadline announced in its last warning.
		return max(since.Add(t.limitLeft()), t.AnnouncedDeadlines.RunDeadline)
	}
	return since.Add(t.limitLeft())
}

// DescribeLimit gives the task's time limit, and who has set it.
func (t *Task) DescribeLimit() string {
	limit := work.FormatDuration(t.RunTimeLimit())
	if t.LoweredLimit > 0 {
		return limit + " (lowered so that it could start, as --time-min allows)"
	}
	if t.HasPoolLimit() {
		if kind := t.PoolLimit().Kind; kind != "" {
			return limit + " (set by pool " + t.Pool.Name + " for the kind " + kind + ")"
		}
		return limit + " (set by pool " + t.Pool.Name + ")"
	}
	return limit + " (--max-runtime)"
}

// IdleSince is since when a running task has been idle, or 0.
func (t *Task) IdleSince() work.Time {
	if !t.IsIdle() {
		return 0
	}
	return t.Utilisation.Since
}

// IdleDeadline is when an idle task reaches its pool's idle limit, or 0.
func (t *Task) IdleDeadline() work.Time {
	maxIdle := t.PoolLimit().MaxIdle
	if maxIdle == 0 || !t.IsIdle() {
		return 0
	}
	return max(t.Utilisation.Since.Add(maxIdle), t.AnnouncedDeadlines.IdleDeadline)
}

// DetachedDeadline is when an idle task with a detached terminal is to be parked, or 0.
func (t *Task) DetachedDeadline() work.Time {
	idleTimeout := t.Pool.Elastic.IdleTimeout[ClassOf(t)]
	if t.DetachedAt == 0 ||
		idleTimeout == 0 ||
		!t.IsIdle() ||
		t.Spec.OnIdle == work.IdleKeep ||
		!t.IsRunning() {
		return 0
	}
	return max(t.DetachedAt, t.Utilisation.Since).Add(idleTimeout)
}

// WarningLead is how long before a limit of d is reached the task is warned.
func WarningLead(d time.Duration) time.Duration { return min(d/4, 10*time.Minute) }

// PoolLimit is the time limit that the pool sets for the task.
func (t *Task) PoolLimit() work.TimeLimit { return t.Pool.TimeLimit(t.Spec) }

// ReleaseAtLimit is the latest time at which a lease is free: after its grace period, and unless it is closing, its
// time limit.
func (en *Env) ReleaseAtLimit(l *Lease) work.Time {
	if l.Closing {
		return en.Now.Add(en.Grace(l.OwningTask))
	}
	return en.LatestReleaseTime(l.OwningTask)
}

// Warning says which limit of its pool a task has been warned of, while that is still due. Otherwise it is "".
func (t *Task) Warning() string {
	switch told := t.AnnouncedDeadlines; {
	case told.RunDeadline != 0 && told.RunDeadline == t.RunDeadline():
		return t.runLimitWarning()
	case told.IdleDeadline != 0 && told.IdleDeadline == t.IdleDeadline():
		return fmt.Sprintf("it will lose its GPUs at %s if they stay idle: the idle limit of pool %s is %s",
			told.IdleDeadline.Text(), t.Pool.Name, work.FormatDuration(t.PoolLimit().MaxIdle))
	}
	return ""
}

// minWarnedLimit is the shortest own time limit that gets a warning. A shorter one leaves no time to act on it.
const minWarnedLimit = 10 * time.Second

// WarningAt is like Warning, but also covers the task's own time limit, which the journal does not announce.
func (t *Task) WarningAt(now work.Time) string {
	deadline, limit := t.RunDeadline(), t.RunTimeLimit()
	hasOwnDeadline := deadline != 0 && !t.HasPoolLimit()
	if hasOwnDeadline && limit >= minWarnedLimit && now >= deadline.Add(-WarningLead(limit)) {
		return t.runLimitWarning()
	}
	return t.Warning()
}

func (t *Task) runLimitWarning() string {
	return fmt.Sprintf("it will be stopped at %s, when it reaches its time limit of %s", t.RunDeadline().Text(), t.DescribeLimit())
}

// IdleLimit is for how long the task's pool lets its GPUs be idle, or 0.
func (t *Task) IdleLimit() time.Duration {
	if t.Request().NeedsNoGPU() {
		return 0
	}
	return t.PoolLimit().MaxIdle
}
