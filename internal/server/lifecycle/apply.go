package lifecycle

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// defaultGrace is assumed for a task that sets no grace period.
const defaultGrace = 10 * time.Second

// applyToTask applies a fact about a task or a whole lease.
func (c *Change) applyToTask() {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.Held:
		t.Held = f.On
		if !f.On && t.Awaits == 0 {
			t.Queued = c.At
		}
	case engine.Changed:
		t.Spec = f.On(t.Spec)
	case engine.Planned:
		t.Planned = f.Plan.Move
	case engine.Woken:
		t.Awake = true
		if t.Waiting() {
			t.Queued = c.At
		}
		c.beginMove(work.MoveWake)
	case engine.MoveFailed:
		if f.Move == work.MoveResize && t.Lease != nil {
			t.Lease.Resizing = false
		}
	case engine.Placed:
		c.placed(f)
	case engine.Closing:
		c.closing(f)
	case engine.Became:
		c.became(f.State)
	}
}

func (c *Change) placed(f engine.Placed) {
	t := c.Task
	c.Lease = &Lease{Epoch: f.Epoch, Since: c.At, Resumes: f.Runs != 0, Parts: make([]Part, len(f.Parts))}
	for i, p := range f.Parts {
		c.Lease.Parts[i] = Part{Slices: p.Slices, Phase: engine.PhaseCarving}
		if len(p.Slices) == 0 {
			c.Lease.Parts[i].Phase = engine.PhaseReady
		}
	}
	t.dropLease(t.Lease) // A woken task leaves the lease with which it was parked.
	t.Epoch = f.Epoch
	t.Lease = c.Lease
	t.Leases = append(t.Leases, c.Lease)
}

func (c *Change) closing(f engine.Closing) {
	t := c.Task
	c.Lease = t.leaseAt(f.Epoch)
	if c.Lease == nil {
		return
	}
	c.Lease.Closing = true
	t.Awake = false
	for i := range c.Lease.Parts {
		c.Lease.Parts[i].Due = c.At.Add(cmp.Or(t.Spec.Grace, defaultGrace))
	}
	switch f.Reason.Code {
	case work.Resized:
		delete(t.moves, work.MoveAway)
		c.beginMove(work.MoveRestart)
	case work.Moved:
		delete(t.moves, work.MoveRestart)
		c.beginMove(work.MoveAway)
	}
}

func (c *Change) became(state work.State) {
	t := c.Task
	if t.State == work.StateRunning {
		t.Ran += c.At.Sub(t.Started)
	}
	t.State = state
	switch {
	case state == work.StateRunning:
		t.Started = c.At
		if c.Was.State == work.Starting {
			c.endMove(work.MoveRestart)
			c.endMove(work.MoveAway)
		}
	case state == work.Queued:
		t.Queued = c.At
		t.Awake = false
		c.leaveLease()
	case state.Terminal():
		t.Ended = c.At
		t.Awake = false
		c.leaveLease()
	}
}

// leaveLease detaches a task from its lease, which it keeps in Leases until that is freed.
func (c *Change) leaveLease() {
	c.Lease = c.Task.Lease
	c.Task.Lease = nil
	if c.Lease != nil && c.Lease.Freed() {
		c.Task.dropLease(c.Lease)
	}
}

// applyToPart applies a fact about one member of a lease.
func (c *Change) applyToPart() {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.Carved:
		if c.setPhase(f.Owner, engine.PhaseReady) && c.Lease.Resumes {
			c.Part.Phase = engine.PhaseResuming
		}
	case engine.Exited:
		if c.findPart(f.Owner) {
			c.Part.Due = min(c.Part.Due, c.At) // It needs no more grace.
		}
	case engine.FreeRetry:
		c.findPart(f.Owner)
	case engine.Freed:
		if c.findPart(f.Owner) {
			c.freed()
		}
	case engine.Suspending:
		c.setPhase(f.Owner, engine.PhaseSuspending)
		t.Moved = c.At
		c.beginMove(work.MovePark)
	case engine.Suspended:
		if c.setPhase(f.Owner, engine.PhaseVacating) {
			c.Part.Due = c.At
		}
	case engine.Resuming:
		c.setPhase(f.Owner, engine.PhaseResuming)
		t.Awake = false
	case engine.Resumed:
		c.setPhase(f.Owner, engine.PhaseRunning)
		t.Awake = false
		delete(t.moves, work.MovePark)
		c.endMove(work.MoveWake)
	case engine.Resizing:
		if c.findPart(f.Owner) {
			c.Lease.Resizing = true
			t.Moved = c.At
			c.beginMove(work.MoveResize)
		}
	case engine.Resized:
		if c.findPart(f.Owner) {
			c.Lease.Resizing = false
			c.endMove(work.MoveResize)
		}
	}
}

// freed ends a part. Unless its lease is closing, it completes the parking of the task.
func (c *Change) freed() {
	t := c.Task
	c.Part.Slices = nil
	if !c.Lease.Closing {
		c.Part.Phase = engine.PhaseParked
		c.endMove(work.MovePark)
		if t.Awake {
			t.Queued = c.At
		}
		return
	}
	c.Part.Phase = engine.PhaseFreed
	if c.Lease != t.Lease && c.Lease.Freed() {
		t.dropLease(c.Lease)
	}
}

// findPart sets Lease and Part for an owner, and reports whether they exist.
func (c *Change) findPart(o work.Owner) bool {
	if l := c.Task.leaseAt(o.Epoch); l != nil && o.Member < len(l.Parts) {
		c.Lease = l
		c.Part = &l.Parts[o.Member]
	}
	return c.Part != nil
}

// setPhase is like find, and also sets the part's phase.
func (c *Change) setPhase(o work.Owner, phase engine.Phase) bool {
	if c.findPart(o) {
		c.Part.Phase = phase
	}
	return c.Part != nil
}

func (c *Change) beginMove(kind work.MoveKind) {
	if c.Task.moves == nil {
		c.Task.moves = map[work.MoveKind]work.Time{}
	}
	c.Task.moves[kind] = c.At
}

func (c *Change) endMove(kind work.MoveKind) {
	if began, ok := c.Task.moves[kind]; ok {
		c.Move = kind
		c.Took = c.At.Sub(began)
		delete(c.Task.moves, kind)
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
