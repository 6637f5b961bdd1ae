// Package lifecycle keeps a read-only copy of each task's state, built from the engine's facts (journaled state
// changes) outside the event loop's goroutine. Metrics and tracing both observe this copy, so neither has to rebuild
// task state itself.
//
// It keeps one record for each task that is unfinished or still holds resources. A fact costs a look-up and
// a walk over the parts of one lease.
package lifecycle

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Task is the projected state of a task.
type Task struct {
	ID     work.TaskID
	Spec   *work.Spec
	Array  work.TaskID // the first task of its array, or 0
	Index  int
	State  work.State
	Epoch  uint32   // increases with each new lease
	Lease  *Lease   // the current lease; nil if the task is queued or has ended
	Leases []*Lease // all that are not freed yet, oldest first

	OnHold        bool
	PendingDeps   int           // unfinished dependencies
	WakeRequested bool          // it is parked (suspended) and has been asked to resume
	PlannedMove   work.MoveKind // the resize or migration that was last announced

	Submitted, Ended work.Time
	QueuedAt         work.Time     // when it was last queued, released or woken
	StartedAt        work.Time     // when it last began to run
	LastMovedAt      work.Time     // when it was last suspended or resized
	PriorRunTime     time.Duration // total of its finished periods of running

	// moveStarts holds the start time of each move (parking, waking, resizing or migrating) in progress. It lacks the
	// moves that began before Tracker.Seed.
	moveStarts map[work.MoveKind]work.Time
}

// Lease is a task's allocation at one epoch.
type Lease struct {
	Epoch    uint32
	Since    work.Time
	Parts    []Part
	Resumes  bool // it resumes a parked task, whose processes were started at an earlier epoch
	Resizing bool
	Closing  bool // it is being stopped and freed
}

// Part is the allocation of one gang member.
type Part struct {
	Slices       []work.Slice // as they were placed; nil once they are freed
	Phase        engine.Phase // tracked only for slice creation, parking and freeing
	FreeDeadline work.Time    // when its slices should be free; 0 while they are in use
}

// shift follows a step of the clock, as the engine does.
func (t *Task) shift(by time.Duration) {
	work.Shift(by, &t.Submitted, &t.Ended, &t.QueuedAt, &t.StartedAt, &t.LastMovedAt)
	for move, at := range t.moveStarts { // map order is irrelevant: the moves are independent
		t.moveStarts[move] = at.Add(by)
	}
	for _, l := range t.Leases {
		work.Shift(by, &l.Since)
		for i := range l.Parts {
			work.Shift(by, &l.Parts[i].FreeDeadline)
		}
	}
}

// Waiting reports whether the task needs GPUs: it is queued, or it was parked and has been woken.
func (t *Task) Waiting() bool {
	return t.State == work.Queued || t.WakeRequested && t.Lease != nil && t.Lease.HasPartIn(engine.PhaseParked)
}

// Gated reports whether a queued task is held, or waits for dependencies or its start time.
func (t *Task) Gated(now work.Time) bool {
	return t.State == work.Queued && (t.OnHold || t.PendingDeps > 0 || t.Spec.Begin > now)
}

// EligibleSince is when a waiting task became eligible to start.
func (t *Task) EligibleSince() work.Time { return max(t.QueuedAt, t.Spec.Begin) }

// Done reports whether the task has ended and holds nothing. The tracker then forgets it.
func (t *Task) Done() bool { return t.State.Terminal() && len(t.Leases) == 0 }

// HasPartIn reports whether a part is in the phase.
func (l *Lease) HasPartIn(phase engine.Phase) bool {
	return slices.ContainsFunc(l.Parts, func(p Part) bool { return p.Phase == phase })
}

// Freed reports whether all parts are freed.
func (l *Lease) Freed() bool {
	return !slices.ContainsFunc(l.Parts, func(p Part) bool { return p.Phase != engine.PhaseFreed })
}

// taskOf copies a task from an engine.
func taskOf(t *engine.Task, now work.Time, grace time.Duration) *Task {
	out := &Task{
		ID:            t.ID,
		Spec:          t.Spec,
		Array:         t.Array,
		Index:         t.Index,
		State:         t.State,
		Epoch:         t.Epoch,
		OnHold:        t.OnHold,
		WakeRequested: t.WakeRequested,
		Submitted:     t.Submitted,
		Ended:         t.Ended,
		QueuedAt:      t.QueuedAt,
		StartedAt:     t.StartedAt,
		LastMovedAt:   t.LastMovedAt,
		PriorRunTime:  t.PriorRunTime,
	}
	if t.PlannedRestart != nil {
		out.PlannedMove = t.PlannedRestart.Move
	}
	for l := range t.Leases() {
		lease := &Lease{
			Epoch:    l.Epoch,
			Since:    l.Since,
			Resumes:  l.ResumedFromEpoch != 0,
			Resizing: l.Parts[0].ResizeTo != nil,
			Closing:  l.Closing,
		}
		for _, p := range l.Parts {
			part := Part{Phase: p.Phase}
			if p.Phase != engine.PhaseFreed {
				part.Slices = p.Slices
			}
			if l.Closing && p.Phase == engine.PhaseStopping { // When it was signalled is not stored.
				part.FreeDeadline = now.Add(grace)
			} else if l.Closing {
				part.FreeDeadline = now
			}
			lease.Parts = append(lease.Parts, part)
		}
		out.Leases = slices.Insert(out.Leases, 0, lease) // The engine lists them newest first.
		if l == t.Lease() {
			out.Lease = lease
		}
	}
	return out
}
