package lifecycle

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file updates the tracker's copy of a task for each of the engine's facts. Typical sequences are:
//
//   - Start: Placed creates a lease, and SlicesCreated reports that a member's GPU slices exist.
//   - Stop: LeaseClosing begins to end the lease. Exited and Freed follow for each member.
//   - Park (suspend the task and lend its GPUs): Suspending, Suspended, Freed. The lease stays open.
//   - Wake: WakeRequested, then Placed and SlicesCreated for a new lease, and Resumed.
//
// Parks, wakes, resizes, restarts and migrations are called moves, and are timed for the metrics.
//
// Each method reads the fact c.Fact and its time c.At, and updates c.Task. It also sets c.Lease, c.Part and c.Move,
// which tell the tracker's observers what the fact was about. An epoch identifies one of a task's leases.

// applyToTask applies a fact (a journaled state change) about a task or its whole lease (its GPU allocation).
func (c *Change) applyToTask(cfg *engine.Config) {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.HoldChanged:
		t.OnHold = f.On
		if !f.On && t.PendingDeps == 0 { // The hold was released, so the queue wait begins now.
			t.QueuedAt = c.At
		}
	case engine.SpecChanged:
		t.Spec = f.ApplyTo(t.Spec)
	case engine.RestartPlanned:
		t.PlannedMove = f.PlannedRestart.Move
	case engine.WakeRequested:
		t.WakeRequested = true
		if t.Waiting() {
			t.QueuedAt = c.At
		}
		c.beginMove(work.MoveWake)
	case engine.MoveFailed:
		if f.Move == work.MoveResizeInPlace && t.Lease != nil {
			t.Lease.Resizing = false
		}
	case engine.Placed:
		c.applyPlaced(f)
	case engine.LeaseClosing:
		c.applyClosing(f, cfg.GraceOf(t.Spec))
	case engine.StateChanged:
		c.applyState(f.State)
	}
}

func (c *Change) applyPlaced(f engine.Placed) {
	t := c.Task
	c.Lease = &Lease{Epoch: f.Epoch, Since: c.At, Resumes: f.ResumedFromEpoch != 0, Parts: make([]Part, len(f.Parts))}
	for i, p := range f.Parts {
		c.Lease.Parts[i] = Part{Slices: p.Slices, Phase: engine.PhaseCreatingSlices}
		if len(p.Slices) == 0 {
			c.Lease.Parts[i].Phase = engine.PhaseReady
		}
	}
	t.dropLease(t.Lease) // A resumed task drops the lease under which it was parked (suspended).
	t.Epoch = f.Epoch
	t.Lease = c.Lease
	t.Leases = append(t.Leases, c.Lease)
}

func (c *Change) applyClosing(f engine.LeaseClosing, grace time.Duration) {
	t := c.Task
	c.Lease = t.leaseAt(f.Epoch)
	if c.Lease == nil {
		return
	}
	c.Lease.Closing = true
	t.WakeRequested = false
	for i := range c.Lease.Parts {
		c.Lease.Parts[i].FreeDeadline = c.At.Add(grace)
	}
	// A stop for a resize begins a restart, and a stop for other GPUs begins a migration. Each supersedes the other.
	switch f.Reason.Code {
	case work.Resized:
		delete(t.moveStarts, work.MoveMigrate)
		c.beginMove(work.MoveResizeByRestart)
	case work.Migrated:
		delete(t.moveStarts, work.MoveResizeByRestart)
		c.beginMove(work.MoveMigrate)
	}
}

func (c *Change) applyState(state work.State) {
	t := c.Task
	if t.State == work.StateRunning {
		t.PriorRunTime += c.At.Sub(t.StartedAt)
	}
	t.State = state
	switch {
	case state == work.StateRunning:
		t.StartedAt = c.At
		if c.Before.State == work.Starting {
			c.endMove(work.MoveResizeByRestart)
			c.endMove(work.MoveMigrate)
		}
	case state == work.Queued:
		t.QueuedAt = c.At
		t.WakeRequested = false
		c.detachLease()
	case state.Terminal():
		t.Ended = c.At
		t.WakeRequested = false
		c.detachLease()
	}
}

// detachLease clears the task's current lease. The lease stays in Task.Leases until all its parts are freed.
func (c *Change) detachLease() {
	c.Lease = c.Task.Lease
	c.Task.Lease = nil
	if c.Lease != nil && c.Lease.Freed() {
		c.Task.dropLease(c.Lease)
	}
}

// applyToPart applies a fact about a part: one gang member's share of a lease.
func (c *Change) applyToPart() {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.SlicesCreated:
		if c.setPhase(f.Owner, engine.PhaseReady) && c.Lease.Resumes {
			c.Part.Phase = engine.PhaseResuming
		}
	case engine.Exited:
		if c.selectPart(f.Owner) {
			c.Part.FreeDeadline = min(c.Part.FreeDeadline, c.At) // The process has exited, so its grace period is over.
		}
	case engine.FreeRetry:
		c.selectPart(f.Owner) // No state changes, but observers need c.Part.
	case engine.Freed:
		if c.selectPart(f.Owner) {
			c.applyFreed()
		}
	case engine.Suspending:
		c.setPhase(f.Owner, engine.PhaseSuspending)
		t.LastMovedAt = c.At
		c.beginMove(work.MovePark)
	case engine.Suspended:
		if c.setPhase(f.Owner, engine.PhaseVacating) { // Its slices are being freed.
			c.Part.FreeDeadline = c.At
		}
	case engine.Resuming:
		c.setPhase(f.Owner, engine.PhaseResuming)
		t.WakeRequested = false
	case engine.Resumed:
		c.setPhase(f.Owner, engine.PhaseRunning)
		t.WakeRequested = false
		delete(t.moveStarts, work.MovePark)
		c.endMove(work.MoveWake)
	case engine.Resizing:
		if c.selectPart(f.Owner) {
			c.Lease.Resizing = true
			t.LastMovedAt = c.At
			c.beginMove(work.MoveResizeInPlace)
		}
	case engine.Resized:
		if c.selectPart(f.Owner) {
			c.Lease.Resizing = false
			c.endMove(work.MoveResizeInPlace)
		}
	}
}

// applyFreed records that a part's GPUs were released. If the lease is not closing, they were released to park the
// task, and the park is now complete.
func (c *Change) applyFreed() {
	t := c.Task
	c.Part.Slices = nil
	if !c.Lease.Closing {
		c.Part.Phase = engine.PhaseParked
		c.endMove(work.MovePark)
		if t.WakeRequested {
			t.QueuedAt = c.At
		}
		return
	}
	c.Part.Phase = engine.PhaseFreed
	if c.Lease != t.Lease && c.Lease.Freed() {
		t.dropLease(c.Lease)
	}
}

// selectPart points c.Lease and c.Part at the lease and the member that o identifies, and reports whether they exist.
func (c *Change) selectPart(o work.Owner) bool {
	if l := c.Task.leaseAt(o.Epoch); l != nil && o.Member < len(l.Parts) {
		c.Lease = l
		c.Part = &l.Parts[o.Member]
	}
	return c.Part != nil
}

// setPhase is like selectPart, and also sets the part's phase.
func (c *Change) setPhase(o work.Owner, phase engine.Phase) bool {
	if c.selectPart(o) {
		c.Part.Phase = phase
	}
	return c.Part != nil
}

// beginMove records the start time of a move: a park, wake, resize, restart or migration.
func (c *Change) beginMove(kind work.MoveKind) {
	if c.Task.moveStarts == nil {
		c.Task.moveStarts = map[work.MoveKind]work.Time{}
	}
	c.Task.moveStarts[kind] = c.At
}

// endMove reports a completed move and its duration in c, if its start was recorded.
func (c *Change) endMove(kind work.MoveKind) {
	if began, ok := c.Task.moveStarts[kind]; ok {
		c.Move = kind
		c.MoveDuration = c.At.Sub(began)
		delete(c.Task.moveStarts, kind)
	}
}

func (t *Task) leaseAt(epoch uint32) *Lease {
	for _, l := range t.Leases {
		if l.Epoch == epoch {
			return l
		}
	}
	return nil
}

func (t *Task) dropLease(l *Lease) {
	t.Leases = slices.DeleteFunc(t.Leases, func(x *Lease) bool { return x == l })
}
