package state

import "time"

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

// TryLimit gives a queued task a lower limit until undo is called, so that every rule judges it by that. If the task is
// placed meanwhile, the fact Placed decides its limit.
func (t *Task) TryLimit(limit time.Duration) (undo func()) {
	before := t.LoweredLimit
	t.LoweredLimit = limit
	return func() {
		if t.IsQueued() {
			t.LoweredLimit = before
		}
	}
}

// TryShortestLimit is TryLimit with the least that a task accepts. It does nothing to a task without a minimum.
func (t *Task) TryShortestLimit() (undo func()) {
	if !t.MayLowerLimit() {
		return func() {}
	}
	return t.TryLimit(t.LimitAllowing(t.Spec.MinRuntime))
}
