package tracing

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// Start opens the spans of all tracked tasks. Call it when the server becomes leader, before its first commit.
func (t *Tracer) Start(now work.Time) {
	t.tasks.Read(func(tasks map[work.TaskID]*lifecycle.Task) {
		t.traces = map[work.TaskID]*taskTrace{}
		for _, task := range tasks { // map order is irrelevant: the tasks are independent
			if tt := t.track(task); tt != nil {
				tt.reopen(now)
			}
		}
	})
}

// Stop discards the open spans. Call it when the server becomes a follower, because only the leader exports.
func (t *Tracer) Stop() {
	// Read is called only for its lock, so that this runs between two commits.
	t.tasks.Read(func(map[work.TaskID]*lifecycle.Task) { t.traces = nil })
}

// reopen opens the spans that were open before a restart. A span with an unknown start begins at the task's last
// placement, suspension or resize, and an attribute marks that time as a lower bound.
func (tt *taskTrace) reopen(now work.Time) {
	t := tt.task
	tt.root.event(now, "followed again", stringAttr("gpupool.state", string(t.State)))

	// A lease is a GPU allocation, with one part for each gang member. Any lease but the current one is being released.
	for _, lease := range t.Leases {
		if lease != t.Lease {
			tt.beginFreeing(cmp.Or(t.Ended, t.QueuedAt), lease)
		}
	}
	if t.State == work.Queued {
		tt.begin(t.QueuedAt, "queue")
	}

	lease := t.Lease
	if lease == nil {
		return
	}
	// The first run span of each epoch (placement) has a fixed ID, which the task's process got in its traceparent. If
	// the task has started under this lease, that ID is taken.
	tt.hasRunSpan[t.Epoch] = t.StartedAt >= lease.Since
	earliestStart := cmp.Or(max(t.LastMovedAt, lease.Since), now)
	lowerBoundAttr := stringAttr("gpupool.begun", "not before")

	// A yielding task is being preempted, resized or migrated. A parked task is suspended, with its GPUs lent out.
	switch {
	case lease.Closing && t.State != work.Yielding:
		tt.begin(earliestStart, "stop", lowerBoundAttr)
	case lease.Closing:
		tt.begin(earliestStart, "yield", lowerBoundAttr)
	case lease.HasPartIn(engine.PhaseCreatingSlices):
		tt.begin(lease.Since, "carve") // This is the exported name of the span for slice creation.
	case lease.HasPartIn(engine.PhaseSuspending):
		tt.begin(t.LastMovedAt, "suspend")
	case t.State == work.Parked && lease.HasPartIn(engine.PhaseResuming):
		tt.begin(lease.Since, "resume", lowerBoundAttr)
	case t.State == work.Parked && t.WakeRequested:
		tt.begin(t.QueuedAt, "wake") // The suspended task waits for GPUs to resume on.
	case t.State == work.Parked:
		tt.begin(earliestStart, "parked", lowerBoundAttr)
	case t.State == work.StateRunning:
		tt.hasRunSpan[t.Epoch] = false // Reopen the span under the fixed ID.
		tt.begin(t.StartedAt, "run")
	case tt.spec.IsExternalLease(): // It only holds GPUs for a client, so it has no start phase.
		tt.begin(lease.Since, "carve")
	default:
		tt.begin(lease.Since, "start", lowerBoundAttr)
	}
	if lease.Resizing {
		tt.resize = tt.newPhase(t.LastMovedAt, "resize", t.LastMovedAt, nil)
	}
}
