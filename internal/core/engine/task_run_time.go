package engine

import (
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
	if exit := t.lease.Exit; exit != nil && !(exit.OK() && t.lease.hasPart(stillRunning)) {
		delay := exit.ReportDelay
		for _, p := range t.lease.Parts { // After a restart, exits are reported in any order.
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
	case t.restartsToResize() || t.Spec.IsExternalLease(): // it checkpoints within its grace period
		return ran
	case t.CheckpointedAt > t.StartedAt:
		return t.RunTimeBeforePark + t.CheckpointedAt.Sub(t.StartedAt)
	case t.Spec.CheckpointInterval > 0: // Assume that it has checkpointed at its declared interval.
		return ran - ran%t.Spec.CheckpointInterval
	}
	return 0
}

// unsavedWork is how much work the task would lose if it stopped now.
func (t *Task) unsavedWork(now work.Time) time.Duration {
	return now.Sub(t.StartedAt) + t.RunTimeBeforePark - t.savedWork(now)
}

// gpuTime converts a duration to GPU milliseconds on everything that the task holds.
func (t *Task) gpuTime(d time.Duration) int64 {
	return d.Milliseconds() * int64(t.lease.milli()) / 1000
}

// RunTimeLimit is the task's time limit over all attempts, or 0. Only an operator can lift the pool's limit.
func (t *Task) RunTimeLimit() time.Duration {
	requested, poolLimit := t.Spec.MaxRuntime, t.poolLimit().MaxRun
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

// losesPosition reports whether a requeued task goes to the back of the queue. It does if a user requeued it, or if its
// own timeout or retry reset its time limit; otherwise it could evade the pool's limit and keep the GPUs indefinitely.
func (t *Task) losesPosition() bool {
	code := t.Reason.Code
	return code == work.Requeued || code == work.TimeLimitReached || code == work.Retried && t.Spec.LimitPerAttempt
}

// hasPoolLimit reports whether the time limit is the pool's. Only then is the task warned first.
func (t *Task) hasPoolLimit() bool { return t.RunTimeLimit() != t.Spec.MaxRuntime }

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
	case t.hasPoolLimit(): // Never stop it before the deadline announced in its last warning.
		return max(since.Add(t.limitLeft()), t.AnnouncedDeadlines.RunDeadline)
	}
	return since.Add(t.limitLeft())
}

func (t *Task) describeLimit() string {
	limit := work.FormatDuration(t.RunTimeLimit())
	if t.hasPoolLimit() {
		if kind := t.poolLimit().Kind; kind != "" {
			return limit + " (set by pool " + t.pool.Name + " for the kind " + kind + ")"
		}
		return limit + " (set by pool " + t.pool.Name + ")"
	}
	return limit + " (--max-runtime)"
}

// idleSince is since when a running task has been idle, or 0.
func (t *Task) idleSince() work.Time {
	if !t.IsIdle() {
		return 0
	}
	return t.Utilisation.Since
}

// idleDeadline is when an idle task reaches its pool's idle limit, or 0.
func (t *Task) idleDeadline() work.Time {
	maxIdle := t.poolLimit().MaxIdle
	if maxIdle == 0 || !t.IsIdle() {
		return 0
	}
	return max(t.Utilisation.Since.Add(maxIdle), t.AnnouncedDeadlines.IdleDeadline)
}

// detachedDeadline is when an idle task with a detached terminal is to be parked, or 0.
func (t *Task) detachedDeadline() work.Time {
	idleTimeout := t.pool.Elastic.IdleTimeout[classOf(t)]
	if t.DetachedAt == 0 ||
		idleTimeout == 0 ||
		!t.IsIdle() ||
		t.Spec.OnIdle == work.IdleKeep ||
		!t.IsRunning() {
		return 0
	}
	return max(t.DetachedAt, t.Utilisation.Since).Add(idleTimeout)
}

// warningLead is how long before a limit of d is reached the task is warned.
func warningLead(d time.Duration) time.Duration { return min(d/4, 10*time.Minute) }

func (t *Task) poolLimit() work.TimeLimit { return t.pool.timeLimit(t.Spec) }
