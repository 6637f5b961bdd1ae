package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The guard: a dynamic pool that moves too much, whose moves fail, or whose woken tasks wait for too
// long, becomes static by itself. It stays so until someone sets another mode: what went wrong is for
// a person to look at, and a pool that returned by itself would go back and forth.

// guard is what is known of the moves of a pool.
type guard struct {
	Jitter Jitter `json:"jitter"`
	Notes  []note `json:"notes,omitempty"` // the last moves, oldest first
}

// note is a move of a task, or what went wrong with one.
type note struct {
	At   work.Time   `json:"at"`
	Task work.TaskID `json:"task"`
	What string      `json:"what"`
	Why  string      `json:"why,omitempty"`
}

func (n note) String() string {
	line := fmt.Sprintf("%s task %d %s", n.At.Std().Format("2006-01-02 15:04:05"), n.Task, n.What)
	if n.Why != "" {
		line += ": " + n.Why
	}
	return line
}

// mostNotes is how many of the last moves a pool remembers.
const mostNotes = 20

// runsAgain reports whether a task runs that had been parked.
func runsAgain(t *engine.Task) bool {
	return t.State == work.StateRunning && t.Lease() != nil && t.Lease().Runs != 0
}

// present counts a task that holds something, and one that runs and had been parked.
func (p *pool) present(t *engine.Task, x *entry, now work.Time) {
	active, woken := 0, 0
	if t.Lease() != nil {
		active = 1
	}
	if runsAgain(t) {
		woken = 1
	}
	if j := &p.guard.Jitter; active != x.active || woken != x.woken {
		j.Pass(now, p.bounds().Window)
		j.Active += active - x.active
		j.Woken += woken - x.woken
		x.active, x.woken = active, woken
	}
}

func (p *pool) bounds() work.Guard { return GuardOf(p.elastic.Guard) }

// movesOnRequest reports whether a fact belongs to a park that a user requested, or to the wake after it. The guard
// judges only the scheduler's moves, or any user could make a pool static.
func (x *entry) movesOnRequest(t *engine.Task, f engine.Fact) bool {
	if s, ok := f.(engine.Suspending); ok {
		x.requested = s.By != ""
	}
	requested := x.requested
	if l := t.Lease(); l == nil || t.State == work.StateRunning && l.Parts[0].Phase == engine.PhaseRunning {
		x.requested = false
	}
	return requested
}

// moves counts what a fact says of the moves of a task.
func (b *Books) moves(t *engine.Task, f engine.Fact) {
	if x := b.tasks[t.ID]; x != nil && x.movesOnRequest(t, f) {
		return
	}
	move := Count{Moves: 1}
	switch f := f.(type) {
	case engine.Suspending:
		b.moved(t, move, "is suspended", f.Reason.Msg)
	case engine.Resuming:
		b.moved(t, move, "resumed in place", "")
	case engine.Placed:
		if f.Runs != 0 {
			b.moved(t, move, "was woken and has GPUs again", "")
		}
	case engine.Resizing:
		b.moved(t, move, "is resized", f.Reason.Msg)
	case engine.MoveFailed:
		c := Count{Failed: 1}
		if f.Move == work.MoveWake && t.Home != nil && t.Lease().Parts[0].Phase == engine.PhaseResuming {
			c.Failed = 0 // it waits for its own GPUs now: each program tries others once
		}
		if t.Lease() != nil && t.Lease().Parts[0].Phase == engine.PhaseCarving {
			c.Carves = 1
		}
		b.moved(t, c, string(f.Move)+" failed", f.Why)
	case engine.Closing:
		unmade := func(p *engine.Part) bool { return p.Phase == engine.PhaseFreeing && p.Exit == nil } // else they were, and it did not start
		if f.Reason.Code == work.CarveFailed || f.Reason.Code == work.AllocTimeout && slices.ContainsFunc(t.Lease().Parts, unmade) {
			b.moved(t, Count{Carves: 1}, "could not be given its slices", f.Reason.Msg)
		}
	case engine.Became:
		switch x := b.tasks[t.ID]; {
		case f.State == work.Yielding && (f.Reason.Code == work.Resized || f.Reason.Code == work.Moved):
			b.moved(t, move, "is restarted", f.Reason.Msg)
		case runsAgain(t) && x != nil && x.woken == 0:
			b.moved(t, Count{Wakes: 1, Waited: b.e.Now().Sub(t.Queued)}, "", "")
		}
	}
}

func (b *Books) moved(t *engine.Task, c Count, what, why string) {
	p := b.pools[t.Spec.Pool]
	g := &p.guard
	b.restless = true
	g.Jitter.Add(b.e.Now(), p.bounds().Window, c)
	if what == "" {
		return
	}
	if n := len(g.Notes); n >= mostNotes {
		g.Notes = slices.Delete(g.Notes, 0, n-mostNotes+1)
	}
	g.Notes = append(g.Notes, note{b.e.Now(), t.ID, what, why})
}

// Falls are the pools that have passed a bound since it was last asked, as events for their engine.
func (b *Books) Falls() (out []engine.Event) {
	if !b.restless {
		return nil
	}
	b.restless = false
	for _, v := range b.e.Pools() {
		p := b.pools[v.Name]
		if p.mode != work.Dynamic && !slices.Contains(slices.Collect(maps.Values(p.tenantModes)), work.Dynamic) { // order: any
			continue
		}
		if why := p.guard.Jitter.Over(p.elastic.Guard, b.e.Now()); why != "" {
			fall := engine.SetMode{Pool: v.Name, Mode: work.Static, By: engine.ByGuard, Reason: why}
			for _, n := range p.guard.Notes {
				fall.Log = append(fall.Log, n.String())
			}
			out = append(out, fall)
		}
	}
	return out
}
