package state

import (
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file implements deferred starts, like sbatch --begin. Until its start time a task is gated, as a held task is:
// it is not in the queue, and neither its age nor its TTL counts.

// deferStart gates a queued task if its start time has not come, and sets the timer for it.
func (ts *TaskStore) deferStart(t *Task) {
	t.Deferred = t.Spec.Begin > ts.Now
	ts.setBeginTimer(t)
}

func (ts *TaskStore) setBeginTimer(t *Task) {
	if t.Deferred {
		ts.Timers.Add(t.Spec.Begin, timer.Begin, work.Owner{Task: t.ID})
	}
}

// RearmBeginTimers runs after recovery, because a replay discards the timers that were due, and
// the journal may end between two tasks that have the same start time.
func (ts *TaskStore) RearmBeginTimers() {
	for _, t := range ts.Tasks { // map order is irrelevant: the timer heap sorts them
		if t.IsQueued() && t.Spec.Begin <= ts.Now {
			ts.setBeginTimer(t)
		}
	}
}
