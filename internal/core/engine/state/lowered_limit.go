package state

import (
	"cmp"
	"time"
)

// A task with a minimum time limit (Spec.MinRuntime, Slurm's --time-min) may start with less than its own limit, so that it
// ends before a booking or a reservation. The lower limit holds for that attempt only: a requeued task asks for all again.

// MayLowerLimit reports whether a queued task accepts a time limit below its own.
func (t *Task) MayLowerLimit() bool {
	return t.Spec.MinRuntime > 0 && t.IsQueued() && LongerLimit(t.RunTimeLimit(), t.LimitAllowing(t.Spec.MinRuntime))
}

// LimitAllowing is the time limit that lets a queued task run for d more.
func (t *Task) LimitAllowing(d time.Duration) time.Duration {
	return d + t.PriorRunTime - t.UncountedRunTime
}

// attemptLimit is the lower limit that the task has or is being tried with, or 0.
func (t *Task) attemptLimit() time.Duration { return cmp.Or(t.TrialLimit, t.LoweredLimit) }

// TryLimit has every rule judge a queued task by a lower limit, until undo is called.
func TryLimit(t *Task, limit time.Duration) (undo func()) {
	before := t.TrialLimit
	t.TrialLimit = limit
	return func() { t.TrialLimit = before }
}

// TryShortestLimit is TryLimit with the least that a task accepts. It does nothing to a task without a minimum.
func TryShortestLimit(t *Task) (undo func()) {
	if !t.MayLowerLimit() {
		return func() {}
	}
	return TryLimit(t, t.LimitAllowing(t.Spec.MinRuntime))
}

// restoreLimit gives a task its own time limit again.
func (*LeaseStore) restoreLimit(t *Task) { t.LoweredLimit = 0 }
