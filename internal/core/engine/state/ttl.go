package state

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Stopwatch measures how long the tasks of a sub-queue have been blocked by other tenants.
type Stopwatch struct {
	Running  bool
	Since    work.Time        // when it was last started or stopped
	Total    time.Duration    // its reading at since
	Dormant  []*Task          // tasks whose timers fired while it was stopped
	IsExempt func(*Task) bool // TTLPolicy.isExempt
}

// Read returns the time that has been counted until now.
func (w *Stopwatch) Read(now work.Time) time.Duration {
	if !w.Running {
		return w.Total
	}
	return w.Total + now.Sub(w.Since)
}

// TTLUse is how much of its TTL a queued task has used.
type TTLUse struct {
	Stopwatch *Stopwatch    // nil until the task is runnable: an array's limit may hold it back
	Offset    time.Duration // the used time is the stopwatch's reading plus this
	QueuedAt  work.Time     // the Task.QueuedAt of the wait that is being measured
	Due       work.Time     // when its timer fires
}

// MayExpire reports whether a task is subject to a TTL. A task that has already run, or for which others are being
// preempted, never expires. A backfill reservation suspends the pool's default TTL, but not a TTL that the user set.
func (t *Task) MayExpire() bool {
	r := t.Reservation()
	return t.IsQueued() && t.InQueue && t.Spec.TTL > 0 &&
		t.StartedAt == 0 && // It has never run.
		(r == nil || (!r.Preempts() && !t.Spec.TTLIsPoolDefault)) // No reservation suspends its TTL.
}

// TTLUsed is how long a task has waited for other tenants since it was last queued.
func (t *Task) TTLUsed(now work.Time) time.Duration {
	switch {
	case t.TTL.QueuedAt != t.QueuedAt: // The record is of an earlier wait.
		return 0
	case t.TTL.Stopwatch == nil:
		return t.TTL.Offset
	}
	return t.TTL.Offset + t.TTL.Stopwatch.Read(now)
}

// QueueExpiresAt is when a task expires if it goes on waiting for other tenants. It is 0 while its TTL is not counting.
func (t *Task) QueueExpiresAt() work.Time {
	w := t.TTL.Stopwatch
	if !t.MayExpire() || w == nil || !w.Running || w.IsExempt(t) {
		return 0
	}
	return w.Since.Add(t.Spec.TTL - t.TTLUsed(w.Since))
}
