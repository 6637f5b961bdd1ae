package storm

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// truth is what facts say, held against what happened outside.
type truth struct {
	runs      map[epoch]uint32 // the epoch by which the processes of a lease are known
	forgotten map[work.TaskID]bool
	placed    map[epoch]bool         // since nothing fails any more
	newest    map[work.TaskID]uint32 // epoch
	queued    map[work.TaskID]bool
	hosts     []string // by number
	up        map[string]bool
}

type epoch struct {
	task work.TaskID
	n    uint32
}

func newTruth() truth {
	return truth{runs: map[epoch]uint32{}, forgotten: map[work.TaskID]bool{}, placed: map[epoch]bool{}, newest: map[work.TaskID]uint32{}, queued: map[work.TaskID]bool{}, up: map[string]bool{}}
}

// truths checks new facts against what happened.
func (w *world) truths(facts []engine.Fact) {
	for _, f := range facts {
		w.isTrue(f)
	}
	if w.machines.doubled > 0 {
		fail("doubled", "%d processes were started at an epoch that had run before", w.machines.doubled)
	}
}

func (w *world) isTrue(f engine.Fact) {
	switch f := f.(type) {
	case engine.HostJoined:
		w.truth.hosts = append(w.truth.hosts, f.Host.Name)
	case engine.HostSet:
		for len(w.truth.hosts) <= f.Host {
			w.truth.hosts = append(w.truth.hosts, "")
		}
		w.truth.hosts[f.Host] = f.Info.Name
	case engine.HostChanged:
		w.truth.up[w.truth.hosts[f.Host]] = f.Up
	case engine.Placed:
		w.truth.newest[f.Task] = f.Epoch
		if f.Runs != 0 {
			w.truth.runs[epoch{f.Task, f.Epoch}] = f.Runs
		}
		if w.healed {
			w.truth.placed[epoch{f.Task, f.Epoch}] = true
		}
	case engine.Started:
		if m := w.memberOf(f.Owner); m == nil || m.refused {
			fail("untrue", "member %s is said to run, and was never started", f.Owner)
		}
	case engine.Exited:
		w.trueExit(f)
	case engine.Freed:
		if slices.ContainsFunc(w.look().Parts, func(p engine.SeenPart) bool { return p.Owner == f.Owner }) {
			fail("untrue", "%s is said to be freed, and its slices stand", f.Owner)
		}
	case engine.Closing:
		if f.Reason.Code == work.HostLost && w.answersLate(f) {
			fail("untrue", "the lease of task %d at epoch %d closes, and its host only does not answer: %s", f.Task, f.Epoch, f.Reason.Msg)
		}
		if w.truth.placed[epoch{f.Task, f.Epoch}] {
			switch f.Reason.Code {
			case work.CarveFailed, work.AllocTimeout, work.StartFailed, work.HostLost, work.MoveFailed:
				fail("stuck", "nothing fails any more, and the lease of task %d at epoch %d closes: %s", f.Task, f.Epoch, f.Reason.Msg)
			}
		}
	case engine.Became:
		waited := w.truth.queued[f.Task] // then its lease was left behind before, perhaps with a host
		w.truth.queued[f.Task] = f.State == work.Queued
		if !waited && (f.State.Terminal() || f.State == work.Queued) {
			w.trueEnd(f)
		}
	case engine.Forgotten:
		for _, id := range f.Tasks {
			w.truth.forgotten[id] = true
			if r := w.clients.byTask[id]; r != nil && r.first == id {
				r.forgotten = true
			}
		}
	}
}

// answersLate reports whether a host of a lease was just said to be there, and not to answer, and no
// other of its hosts to be gone. A member that failed ends its lease, whatever the hosts do.
func (w *world) answersLate(f engine.Closing) bool {
	late := false
	for _, l := range w.srv.writer.Engine.Leases() {
		if w.seen == nil || l.Task != f.Task || l.Epoch != f.Epoch {
			continue
		}
		for _, p := range l.Parts {
			if p.Exit != nil && !p.Exit.OK() {
				return false
			}
			name := w.truth.hosts[p.Host]
			away := slices.Contains(w.seen.Away, name)
			if late = late || away; !away && !slices.ContainsFunc(w.seen.Hosts, func(h gpu.HostInfo) bool { return h.Name == name }) {
				return false
			}
		}
	}
	return late
}

// memberOf is the process of a lease's member, or nil.
func (w *world) memberOf(o work.Owner) *member {
	if runs := w.truth.runs[epoch{o.Task, o.Epoch}]; runs != 0 {
		o.Epoch = runs
	}
	return w.machines.members[runner.ID{Task: uint64(o.Task), Epoch: o.Epoch, Member: o.Member}]
}

// trueExit: a member that is said to have ended has, and as is said.
func (w *world) trueExit(f engine.Exited) {
	m := w.memberOf(f.Owner)
	switch {
	case strings.HasPrefix(f.Exit.Lost, "never started") && m != nil && !m.refused:
		fail("doubled", "member %s ran, and is said to have %s", f.Owner, f.Exit.Lost)
	case f.Exit.Lost != "" && (m == nil || m.refused || m.exit != nil): // nothing is claimed of how it ended
	case m == nil:
		fail("untrue", "member %s is said to have ended, and never ran", f.Owner)
	case m.exit == nil:
		fail("untrue", "member %s is said to have ended, and runs", f.Owner)
	case m.exit.Code != f.Exit.Code || m.exit.Signal != f.Exit.Signal:
		fail("untrue", "member %s ended with %+v, and is said to have ended with %+v", f.Owner, *m.exit, f.Exit)
	}
}

// trueEnd: when a task ends or is in line again, no member of its lease runs on a host that
// the engine sees. A task that was interrupted has not succeeded.
func (w *world) trueEnd(f engine.Became) {
	o := work.Owner{Task: f.Task, Epoch: w.truth.newest[f.Task]}
	for ; ; o.Member++ {
		m := w.memberOf(o)
		switch {
		case m == nil:
			return
		case m.stopping && f.State == work.Succeeded:
			fail("lost", "task %d has succeeded, but its member %s was interrupted by a stop signal", f.Task, m.owner())
		case m.runs() && w.truth.up[m.host]:
			fail("untrue", "task %d is %s, and its member %s runs on %s", f.Task, f.State, m.owner(), m.host)
		}
	}
}

// known: every task that was acknowledged is there, as it was submitted, until it has ended
// and is forgotten.
func (w *world) known(e *engine.Engine) {
	for _, id := range w.clients.tasks {
		r := w.clients.byTask[id]
		switch t := e.Task(id); {
		case t == nil && w.truth.forgotten[id]:
		case t == nil:
			fail("lost", "task %d was acknowledged, and is not known", id)
		case markOf(t.Spec) != r.mark:
			fail("lost", "task %d was acknowledged for request %s, and is that of %s", id, r.mark, markOf(t.Spec))
		case t.State.Terminal() && r.cancelled[id] && t.State != work.StateCancel:
			fail("lost", "the cancellation of task %d was acknowledged, and it is %s", id, t.State)
		}
	}
}

// nothingLost checks, once a server has recovered, what was acknowledged, and that no request
// became two tasks.
func (w *world) nothingLost() {
	e := w.srv.writer.Engine
	w.known(e)
	tasks := map[string]int{}
	for _, t := range e.Tasks() {
		tasks[markOf(t.Spec)]++
	}
	for _, r := range w.clients.requests {
		if n := tasks[r.mark]; n > r.size && r.spec.Key != "" {
			fail("doubled", "request %s with key %s became %d tasks, and asked for %d", r.mark, r.spec.Key, n, r.size)
		}
	}
}
