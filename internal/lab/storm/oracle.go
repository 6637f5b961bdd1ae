package storm

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// oracle holds the state needed to check the engine's facts (the state changes that it journals) against what really
// happened in the simulated world.
//
// A lease is one allocation of GPUs to a task, numbered by its epoch. A member is one process of the task. The first
// argument of fail is the kind of violation:
//
//   - "untrue": the journal contradicts the simulated processes or hardware.
//   - "lost": acknowledged work, or a cancellation, has disappeared.
//   - "doubled": something has happened twice, or could now.
//   - "stuck": work still fails after all faults have healed.
type oracle struct {
	processEpoch    map[leaseKey]uint32    // the epoch at which a resumed lease's processes started
	purged          map[work.TaskID]bool   // tasks that retention has dropped
	placedAfterHeal map[leaseKey]bool      // leases placed after all faults healed
	latestEpoch     map[work.TaskID]uint32 // each task's latest epoch
	queued          map[work.TaskID]bool
	hosts           []string // host names, indexed by the engine's host number
	hostUp          map[string]bool
}

type leaseKey struct {
	task  work.TaskID
	epoch uint32
}

func newOracle() oracle {
	return oracle{
		processEpoch:    map[leaseKey]uint32{},
		purged:          map[work.TaskID]bool{},
		placedAfterHeal: map[leaseKey]bool{},
		latestEpoch:     map[work.TaskID]uint32{},
		queued:          map[work.TaskID]bool{},
		hostUp:          map[string]bool{},
	}
}

// checkFacts checks new facts against the simulated processes and hardware.
func (w *world) checkFacts(facts []engine.Fact) {
	for _, f := range facts {
		w.checkFact(f)
	}
	if w.runner.duplicateStarts > 0 {
		fail("doubled", "%d processes were started at an epoch that had run before", w.runner.duplicateStarts)
	}
}

func (w *world) checkFact(f engine.Fact) {
	switch f := f.(type) {
	case engine.HostJoined:
		w.oracle.hosts = append(w.oracle.hosts, f.Host.Name)
	case engine.HostInfoReplaced:
		for len(w.oracle.hosts) <= f.Host {
			w.oracle.hosts = append(w.oracle.hosts, "")
		}
		w.oracle.hosts[f.Host] = f.Info.Name
	case engine.HostAvailabilityChanged:
		w.oracle.hostUp[w.oracle.hosts[f.Host]] = f.Up
	case engine.Placed:
		w.oracle.latestEpoch[f.Task] = f.Epoch
		if f.ResumedFromEpoch != 0 {
			w.oracle.processEpoch[leaseKey{f.Task, f.Epoch}] = f.ResumedFromEpoch
		}
		if w.healed {
			w.oracle.placedAfterHeal[leaseKey{f.Task, f.Epoch}] = true
		}
	case engine.Started:
		if m := w.memberOf(f.Owner); m == nil || m.startFailed {
			fail("untrue", "member %s is recorded as running, but was never started", f.Owner)
		}
	case engine.Exited:
		w.checkExit(f)
	case engine.Freed:
		if slices.ContainsFunc(w.observe().Parts, func(p engine.ObservedPart) bool { return p.Owner == f.Owner }) {
			fail("untrue", "%s is recorded as freed, but its slices exist", f.Owner)
		}
	case engine.LeaseClosing:
		if f.Reason.Code == work.HostLost && w.hostOnlyUnreachable(f) {
			fail("untrue", "the lease of task %d at epoch %d was closed although its host is only unresponsive: %s",
				f.Task, f.Epoch, f.Reason.Msg)
		}
		if w.oracle.placedAfterHeal[leaseKey{f.Task, f.Epoch}] {
			switch f.Reason.Code {
			case work.CreateSlicesFailed, work.AllocTimeout, work.StartFailed, work.HostLost, work.MoveFailed:
				fail("stuck", "all faults are healed, but the lease of task %d at epoch %d closes: %s", f.Task, f.Epoch, f.Reason.Msg)
			}
		}
	case engine.StateChanged:
		// Do not check a task that was queued already: a process of its old lease may be stranded on a lost host.
		wasQueued := w.oracle.queued[f.Task]
		w.oracle.queued[f.Task] = f.State == work.Queued
		if !wasQueued && (f.State.Terminal() || f.State == work.Queued) {
			w.checkTaskEnd(f)
		}
	case engine.TasksPurged:
		for _, id := range f.Tasks {
			w.oracle.purged[id] = true
			if r := w.clients.byTask[id]; r != nil && r.firstTask == id {
				r.purged = true
			}
		}
	}
}

// hostOnlyUnreachable reports whether the inventory being delivered lists one of the lease's hosts as unresponsive
// and none as gone. It returns false if a member failed, which ends the lease anyway.
func (w *world) hostOnlyUnreachable(f engine.LeaseClosing) bool {
	anyUnreachable := false
	for _, l := range w.engine().Leases() {
		if w.inventoryInFlight == nil || l.Task != f.Task || l.Epoch != f.Epoch {
			continue
		}
		for _, p := range l.Parts {
			if p.Exit != nil && !p.Exit.OK() {
				return false
			}
			name := w.oracle.hosts[p.Host]
			unreachable := slices.Contains(w.inventoryInFlight.Unreachable, name)
			anyUnreachable = anyUnreachable || unreachable
			if !unreachable && !slices.ContainsFunc(w.inventoryInFlight.Hosts, func(h gpu.HostInfo) bool { return h.Name == name }) {
				return false
			}
		}
	}
	return anyUnreachable
}

// memberOf is the process of a lease's member, or nil.
func (w *world) memberOf(o work.Owner) *member {
	if startEpoch := w.oracle.processEpoch[leaseKey{o.Task, o.Epoch}]; startEpoch != 0 {
		o.Epoch = startEpoch
	}
	return w.runner.members[runner.ID{Task: uint64(o.Task), Epoch: o.Epoch, Member: o.Member}]
}

// checkExit checks that a recorded exit matches the process's real one.
func (w *world) checkExit(f engine.Exited) {
	m := w.memberOf(f.Owner)
	switch {
	case strings.HasPrefix(f.Exit.LostReason, "never started") && m != nil && !m.startFailed:
		fail("doubled", "member %s ran, but is recorded as %s", f.Owner, f.Exit.LostReason)
	case f.Exit.LostReason != "" && (m == nil || m.startFailed || m.exit != nil): // The fact claims no exit status.
	case m == nil:
		fail("untrue", "member %s is recorded as exited, but never ran", f.Owner)
	case m.exit == nil:
		fail("untrue", "member %s is recorded as exited, but is running", f.Owner)
	case m.exit.Code != f.Exit.Code || m.exit.Signal != f.Exit.Signal:
		fail("untrue", "member %s ended with %+v, but the journal has %+v", f.Owner, *m.exit, f.Exit)
	}
}

// checkTaskEnd checks that an ended or requeued task has no process on a live host, and that an interrupted task
// is not recorded as succeeded.
func (w *world) checkTaskEnd(f engine.StateChanged) {
	o := work.Owner{Task: f.Task, Epoch: w.oracle.latestEpoch[f.Task]}
	for ; ; o.Member++ { // Members are numbered consecutively from 0.
		m := w.memberOf(o)
		switch {
		case m == nil:
			return
		case m.stopping && f.State == work.Succeeded:
			fail("lost", "task %d has succeeded, but its member %s was interrupted by a stop signal", f.Task, m.owner())
		case m.running() && w.oracle.hostUp[m.host]:
			fail("untrue", "task %d is %s, and its member %s runs on %s", f.Task, f.State, m.owner(), m.host)
		}
	}
}

// checkAcknowledged checks that every acknowledged task exists until retention drops it, and that acknowledged
// cancellations hold. Each client request puts a unique marker into its spec, which ties a task to its request.
func (w *world) checkAcknowledged(e *engine.Engine) {
	for _, id := range w.clients.tasks {
		r := w.clients.byTask[id]
		switch t := e.Task(id); {
		case t == nil && w.oracle.purged[id]: // Retention has dropped it.
		case t == nil:
			fail("lost", "task %d was acknowledged, and is not known", id)
		case markerOf(t.Spec) != r.marker:
			fail("lost", "task %d was acknowledged for request %s, and is that of %s", id, r.marker, markerOf(t.Spec))
		case t.HasEnded() && r.cancelled[id] && t.State != work.StateCancelled:
			fail("lost", "the cancellation of task %d was acknowledged, and it is %s", id, t.State)
		}
	}
}

// checkRecovery checks that a restart neither lost nor duplicated a task.
func (w *world) checkRecovery() {
	e := w.engine()
	w.checkAcknowledged(e)
	tasks := map[string]int{}
	for _, t := range e.Tasks() {
		tasks[markerOf(t.Spec)]++
	}
	for _, r := range w.clients.requests {
		if n := tasks[r.marker]; n > r.size && r.spec.IdempotencyKey != "" {
			fail("doubled", "request %s with key %s became %d tasks, expected %d", r.marker, r.spec.IdempotencyKey, n, r.size)
		}
	}
}
