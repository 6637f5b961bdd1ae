package lifecycle

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// defaultGrace is assumed for a task that names no grace period.
const defaultGrace = 10 * time.Second

// applyToTask applies a fact about a task or a whole lease.
func (c *Change) applyToTask() {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.Held:
		if t.Held = f.On; !f.On && t.Awaits == 0 {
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
	t.Epoch, t.Lease, t.Leases = f.Epoch, c.Lease, append(t.Leases, c.Lease)
}

func (c *Change) closing(f engine.Closing) {
	t := c.Task
	if c.Lease = t.leaseAt(f.Epoch); c.Lease == nil {
		return
	}
	c.Lease.Closing, t.Awake = true, false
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
		t.Queued, t.Awake = c.At, false
		c.leaveLease()
	case state.Terminal():
		t.Ended, t.Awake = c.At, false
		c.leaveLease()
	}
}

// leaveLease detaches a task from its lease, which it keeps in Leases until that is freed.
func (c *Change) leaveLease() {
	c.Lease, c.Task.Lease = c.Task.Lease, nil
	if c.Lease != nil && c.Lease.Freed() {
		c.Task.dropLease(c.Lease)
	}
}

// applyToPart applies a fact about one member of a lease.
func (c *Change) applyToPart() {
	t := c.Task
	switch f := c.Fact.(type) {
	case engine.Carved:
		if c.enter(f.Owner, engine.PhaseReady) && c.Lease.Resumes {
			c.Part.Phase = engine.PhaseResuming
		}
	case engine.Exited:
		if c.find(f.Owner) {
			c.Part.Due = min(c.Part.Due, c.At) // It needs no more grace.
		}
	case engine.FreeRetry:
		c.find(f.Owner)
	case engine.Freed:
		if c.find(f.Owner) {
			c.freed()
		}
	case engine.Suspending:
		c.enter(f.Owner, engine.PhaseSuspending)
		t.Moved = c.At
		c.beginMove(work.MovePark)
	case engine.Suspended:
		if c.enter(f.Owner, engine.PhaseVacating) {
			c.Part.Due = c.At
		}
	case engine.Resuming:
		c.enter(f.Owner, engine.PhaseResuming)
		t.Awake = false
	case engine.Resumed:
		c.enter(f.Owner, engine.PhaseRunning)
		t.Awake = false
		delete(t.moves, work.MovePark)
		c.endMove(work.MoveWake)
	case engine.Resizing:
		if c.find(f.Owner) {
			c.Lease.Resizing, t.Moved = true, c.At
			c.beginMove(work.MoveResize)
		}
	case engine.Resized:
		if c.find(f.Owner) {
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
	if c.Part.Phase = engine.PhaseFreed; c.Lease != t.Lease && c.Lease.Freed() {
		t.dropLease(c.Lease)
	}
}

// find sets Lease and Part to those of an owner, and reports whether they exist.
func (c *Change) find(o work.Owner) bool {
	if l := c.Task.leaseAt(o.Epoch); l != nil && o.Member < len(l.Parts) {
		c.Lease, c.Part = l, &l.Parts[o.Member]
	}
	return c.Part != nil
}

// enter is find, and puts the part into a phase.
func (c *Change) enter(o work.Owner, phase engine.Phase) bool {
	if c.find(o) {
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
	if began, is := c.Task.moves[kind]; is {
		c.Move, c.Took = kind, c.At.Sub(began)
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
