package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// RunTime is how long the task has run over all attempts.
func (t *Task) RunTime(now work.Time) time.Duration {
	if t.State != work.StateRunning {
		return t.Ran
	}
	return t.Ran + now.Sub(t.Started)
}

// endOfRun is when the run that is now over ended, which may have been while no server ran.
func (t *Task) endOfRun(now work.Time) work.Time {
	others := func(p *Part) bool { return p.Exit == nil }
	if x := t.lease.Exit; x != nil && !(x.OK() && slices.ContainsFunc(t.lease.Parts, others)) {
		return max(t.Started, now.Add(-x.Ago))
	}
	return now
}

// savedWork is how much of the current attempt would survive if the task stopped now.
func (t *Task) savedWork(now work.Time) time.Duration {
	ran := t.Carried
	if t.State != work.Parked {
		ran += now.Sub(t.Started)
	}
	switch {
	case t.Spec.OnResize == work.ResizeRestart || t.Spec.External(): // it checkpoints within its grace period
		return ran
	case t.CheckpointedAt > t.Started:
		return t.Carried + t.CheckpointedAt.Sub(t.Started)
	case t.Spec.Checkpoint > 0:
		return ran - ran%t.Spec.Checkpoint
	}
	return 0
}

// unsavedWork is how much work the task would lose if it stopped now.
func (t *Task) unsavedWork(now work.Time) time.Duration {
	return now.Sub(t.Started) + t.Carried - t.savedWork(now)
}

// gpuTime converts a duration to GPU milliseconds on everything that the task holds.
func (t *Task) gpuTime(d time.Duration) int64 {
	return d.Milliseconds() * int64(t.lease.milli()) / 1000
}

// maxRun is the task's time limit over all attempts, or 0. Only an operator can lift the pool's limit.
func (t *Task) maxRun() time.Duration {
	requested, poolLimit := t.Spec.MaxRuntime, t.pool.timeLimit(t.Spec).MaxRun
	if !t.Spec.Granted && (requested == 0 || poolLimit > 0 && poolLimit < requested) {
		return poolLimit
	}
	return requested
}

// LimitUsed is how much of its time limit the task has used.
func (t *Task) LimitUsed(now work.Time) time.Duration { return t.RunTime(now) - t.LimitFrom }

// limitLeft is how much of its time limit was left when the task last started or stopped running.
func (t *Task) limitLeft() time.Duration { return t.maxRun() - (t.Ran - t.LimitFrom) }

// renewsLimit reports whether a requeue for this reason gives the task its whole time limit again.
// A resize or a move continues the same attempt.
func (t *Task) renewsLimit(why work.Code) bool {
	return why == work.RunLimit || t.Spec.LimitPerAttempt && why != work.Resized && why != work.Moved
}

// losesPosition reports whether a requeued task goes to the back of the queue. It does whenever it
// has renewed its own time limit, so that a pool's limit still lets other tasks have their turn.
func (t *Task) losesPosition() bool {
	why := t.Reason.Code
	return why == work.Requeued || why == work.RunLimit || why == work.Retried && t.Spec.LimitPerAttempt
}

// hasPoolLimit reports whether the time limit is the pool's. Only then is the task warned first.
func (t *Task) hasPoolLimit() bool { return t.maxRun() != t.Spec.MaxRuntime }

// runsUntil is when a task reaches its time limit, or 0. A parked task holds CPUs and memory, so it must be woken within
// the time that it has left.
func (t *Task) runsUntil() work.Time {
	since := t.Started
	if t.State == work.Parked && !t.Awake {
		since = t.Moved
	} else if t.State != work.StateRunning {
		return 0
	}
	switch {
	case t.maxRun() == 0:
		return 0
	case t.hasPoolLimit():
		return max(since.Add(t.limitLeft()), t.Warnings.Run)
	}
	return since.Add(t.limitLeft())
}

func (t *Task) describeLimit() string {
	most := work.FormatDuration(t.maxRun())
	if t.hasPoolLimit() {
		return most + " (set by pool " + t.pool.Name + ")"
	}
	return most + " (--max-runtime)"
}

// idlesUntil is when an idle task reaches its pool's idle limit, or 0.
func (t *Task) idlesUntil() work.Time {
	m := t.pool.timeLimit(t.Spec).MaxIdle
	if m == 0 || t.Use.Kind != elastic.Idle {
		return 0
	}
	return max(t.Use.Since.Add(m), t.Warnings.Idle)
}

// unattendedUntil is when an idle task with a detached terminal loses its GPUs, or 0.
func (t *Task) unattendedUntil() work.Time {
	after := t.pool.Elastic.After[classOf(t)]
	if t.DetachedAt == 0 || after == 0 || t.Use.Kind != elastic.Idle || t.Spec.OnIdle == work.IdleKeep || t.State != work.StateRunning {
		return 0
	}
	return max(t.DetachedAt, t.Use.Since).Add(after)
}

// warningLead is how long before a limit of d is reached the task is warned.
func warningLead(d time.Duration) time.Duration { return min(d/4, 10*time.Minute) }
