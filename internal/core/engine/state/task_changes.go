package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Changing a task's spec can change its sub-queue or its pool, so a queued task is dequeued first and enqueued again
// afterwards.

func (ts *TaskStore) applyChanged(f SpecChanged) {
	t := ts.Tasks[f.Task]
	wasQueued := t.InQueue
	ts.pools.Dequeue(t)
	if f.Request != nil && !onlyAddsHosts(t.Spec.Request, *f.Request) {
		ts.pools.unreserve(t)
	}

	t.Spec = f.ApplyTo(t.Spec)
	t.Prediction = *cmp.Or(f.Prediction, &t.Prediction)
	t.ExpectedEnd = 0 // Drop the cached prediction.
	if f.ReplacesLimit {
		ts.leases.restoreLimit(t)
	}
	t.Amended = f.Amended
	t.PriorityGranted = f.PriorityGranted
	if f.Pool != "" {
		ts.changePool(t, ts.pools.ByName[f.Pool], wasQueued || t.IsQueued())
	}

	if wasQueued {
		ts.pools.Enqueue(t)
		ts.pools.StartTTL(t)
	}
	if f.Begin != nil {
		ts.deferStart(t)
		ts.UpdateGate(t) // The task stays out of the queue until its start time.
	}
	ts.deadlines.setRunLimitTimer(t)
}

// ApplyTo returns a copy of the spec with the change applied.
func (f SpecChanged) ApplyTo(s *work.Spec) *work.Spec {
	out := *s
	out.Priority = f.Priority
	out.MaxRuntime = f.MaxRuntime
	out.TTL = f.TTL
	out.RuntimeLimitExempt = f.RuntimeLimitExempt
	out.TTLIsPoolDefault = s.TTLIsPoolDefault && f.TTL == s.TTL // A changed TTL is no longer the pool's default.
	out.Pool = cmp.Or(f.Pool, s.Pool)
	out.Request = *cmp.Or(f.Request, &s.Request)
	out.SubPriority = *cmp.Or(f.SubPriority, &s.SubPriority)
	out.Begin = *cmp.Or(f.Begin, &s.Begin)
	out.Labels = *cmp.Or(f.Labels, &s.Labels)
	out.MinRuntime = *cmp.Or(f.MinRuntime, &s.MinRuntime)
	if f.MinRuntime == nil && out.MaxRuntime > 0 { // A lower limit takes the minimum along.
		out.MinRuntime = min(out.MinRuntime, out.MaxRuntime)
	}
	out.ByToken = *cmp.Or(f.Token, &s.ByToken)
	return &out
}

// onlyAddsHosts reports whether updated is the same request as old, except that it may allow more hosts. A reservation
// for old is then still valid.
func onlyAddsHosts(old, updated work.Request) bool {
	removed := func(host string) bool { return !slices.Contains(updated.Hosts, host) }
	// An empty list allows every host.
	narrowed := len(updated.Hosts) > 0 && (len(old.Hosts) == 0 || slices.ContainsFunc(old.Hosts, removed))
	old.Hosts = updated.Hosts // Compare everything but the hosts.
	return !narrowed && queue.ShapeOf(old) == queue.ShapeOf(updated)
}

// changePool moves a task and its accounting to another pool.
func (ts *TaskStore) changePool(t *Task, to *Pool, waiting bool) {
	use := t.Utilisation
	ts.pools.unreserve(t)
	ts.pools.clearUtilisation(t)
	ts.pools.UpdateResizable(t, false) // Take it off the old pool's list, as if it were not running.

	// Subtract the task from the old pool's counters, and add it to the new pool's.
	adjustCounters := func(sign int) {
		if waiting {
			ts.pools.countWaiting(t, sign)
		}
		for l := range t.Leases() {
			for _, p := range l.Parts {
				if p.Phase != PhaseFreed {
					ts.leases.charge(l, p, sign)
				}
				if len(p.ParkedSlices) > 0 { // The task is parked: it was suspended and gave up these GPU slices.
					ts.pools.countParked(t, sign)
				}
			}
		}
	}
	adjustCounters(-1)
	t.Pool = to
	adjustCounters(1)

	// This adds it to the new pool's idle and resizable lists, if it belongs there.
	ts.pools.setUtilisation(UtilisationClassified{t.ID, use})
}

// LongerLimit reports whether time limit a is longer than b, where 0 means unlimited.
func LongerLimit(a, b time.Duration) bool { return b != 0 && (a == 0 || a > b) }

// AwaitsRerun reports whether a rerun of its whole array would include a task that NewestRerun has returned. If that still
// has a RerunTask, it was rerun by a task that is no longer retained.
func (t *Task) AwaitsRerun() bool { return t.RerunTask == 0 && t.State.Rerunnable(t.Reason.Code) }
