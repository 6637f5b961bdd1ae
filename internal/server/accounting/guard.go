package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The guard switches a dynamic pool to static mode if it thrashes: it makes too many moves (parks, wakes, resizes
// and restarts), too many of them fail, or woken tasks wait too long. Only an operator switches the pool back,
// because an automatic return would flap.

// guard is a pool's record of recent moves.
type guard struct {
	Detector thrashDetector `json:"jitter"`
	Log      []moveRecord   `json:"notes,omitempty"` // the last moves, oldest first
}

// moveRecord describes a move or its failure, to explain a fallback.
type moveRecord struct {
	At   work.Time   `json:"at"`
	Task work.TaskID `json:"task"`
	What string      `json:"what"`
	Why  string      `json:"why,omitempty"`
}

func (n moveRecord) String() string {
	line := fmt.Sprintf("%s task %d %s", n.At.Std().Format("2006-01-02 15:04:05"), n.Task, n.What)
	if n.Why != "" {
		line += ": " + n.Why
	}
	return line
}

// maxMoveRecords is the number of moves that a pool retains.
const maxMoveRecords = 20

// isResumed reports whether a task is running after having been parked.
func isResumed(t *engine.Task) bool {
	return t.State == work.StateRunning && t.Lease() != nil && t.Lease().Runs != 0
}

// updateTaskCounts updates the detector's counts of active and woken tasks.
func (p *pool) updateTaskCounts(t *engine.Task, ent *entry, now work.Time) {
	active, woken := 0, 0
	if t.Lease() != nil {
		active = 1
	}
	if isResumed(t) {
		woken = 1
	}
	if j := &p.guard.Detector; active != ent.active || woken != ent.woken {
		j.advance(now, p.guardLimits().Window)
		j.Active += active - ent.active
		j.Woken += woken - ent.woken
		ent.active = active
		ent.woken = woken
	}
}

func (p *pool) guardLimits() work.Guard { return guardWithDefaults(p.elastic.Guard) }

// isUserMove reports whether a fact belongs to a park that a user requested, or to the wake after it. The guard
// judges only the scheduler's moves, or any user could make a pool static.
func (ent *entry) isUserMove(t *engine.Task, f engine.Fact) bool {
	if s, ok := f.(engine.Suspending); ok {
		ent.requested = s.By != ""
	}
	requested := ent.requested
	if l := t.Lease(); l == nil || t.State == work.StateRunning && l.Parts[0].Phase == engine.PhaseRunning {
		ent.requested = false
	}
	return requested
}

// observeMove records f if it starts, completes or fails a move.
func (b *Ledger) observeMove(t *engine.Task, f engine.Fact) {
	if ent := b.tasks[t.ID]; ent != nil && ent.isUserMove(t, f) {
		return
	}
	move := bucket{Moves: 1}
	switch f := f.(type) {
	case engine.Suspending:
		b.recordMove(t, move, "is suspended", f.Reason.Msg)
	case engine.Resuming:
		b.recordMove(t, move, "resumed in place", "")
	case engine.Placed:
		if f.Runs != 0 {
			b.recordMove(t, move, "was woken and has GPUs again", "")
		}
	case engine.Resizing:
		b.recordMove(t, move, "is resized", f.Reason.Msg)
	case engine.MoveFailed:
		c := bucket{Failed: 1}
		if f.Move == work.MoveWake && t.Home != nil && t.Lease().Parts[0].Phase == engine.PhaseResuming {
			c.Failed = 0 // Not a failure: a task tries other GPUs once, and then waits for its own.
		}
		if t.Lease() != nil && t.Lease().Parts[0].Phase == engine.PhaseCarving {
			c.Carves = 1
		}
		b.recordMove(t, c, string(f.Move)+" failed", f.Why)
	case engine.Closing:
		notCreated := func(p *engine.Part) bool { return p.Phase == engine.PhaseFreeing && p.Exit == nil } // A part with an exit had its slices.
		if f.Reason.Code == work.CarveFailed || f.Reason.Code == work.AllocTimeout && slices.ContainsFunc(t.Lease().Parts, notCreated) {
			b.recordMove(t, bucket{Carves: 1}, "could not be given its slices", f.Reason.Msg)
		}
	case engine.Became:
		switch ent := b.tasks[t.ID]; {
		case f.State == work.Yielding && (f.Reason.Code == work.Resized || f.Reason.Code == work.Moved):
			b.recordMove(t, move, "is restarted", f.Reason.Msg)
		case isResumed(t) && ent != nil && ent.woken == 0:
			b.recordMove(t, bucket{Wakes: 1, Waited: b.e.Now().Sub(t.Queued)}, "", "")
		}
	}
}

func (b *Ledger) recordMove(t *engine.Task, c bucket, what, why string) {
	p := b.pools[t.Spec.Pool]
	g := &p.guard
	b.movedSinceCheck = true
	g.Detector.add(b.e.Now(), p.guardLimits().Window, c)
	if what == "" {
		return
	}
	if n := len(g.Log); n >= maxMoveRecords {
		g.Log = slices.Delete(g.Log, 0, n-maxMoveRecords+1)
	}
	g.Log = append(g.Log, moveRecord{b.e.Now(), t.ID, what, why})
}

// Fallbacks returns an event that sets static mode for each dynamic pool that exceeds a limit. It checks only if a
// task has moved since the last call.
func (b *Ledger) Fallbacks() (out []engine.Event) {
	if !b.movedSinceCheck {
		return nil
	}
	b.movedSinceCheck = false
	for _, v := range b.e.Pools() {
		p := b.pools[v.Name]
		if p.mode != work.Dynamic && !slices.Contains(slices.Collect(maps.Values(p.tenantModes)), work.Dynamic) { // order: any
			continue
		}
		if why := p.guard.Detector.exceededLimit(p.elastic.Guard, b.e.Now()); why != "" {
			fallback := engine.SetMode{Pool: v.Name, Mode: work.Static, By: engine.ByGuard, Reason: why}
			for _, n := range p.guard.Log {
				fallback.Log = append(fallback.Log, n.String())
			}
			out = append(out, fallback)
		}
	}
	return out
}
