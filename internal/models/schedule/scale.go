package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file takes a class's workers and a model's replicas to the numbers in the plan (target.go).

// scale requests the workers that the plan wants, and empties the others.
func (s *Scheduler) scale(c *class) {
	own, borrowed, busy := 0, 0, 0 // slots
	for _, w := range s.workers {
		// Release a draining or preempted worker once it has no requests, or just before its preemption deadline.
		if w.class == c && !w.schedulable() &&
			(w.inFlight == 0 || w.exitDeadline != 0 && s.dueOrSetTimer(w.exitDeadline.Add(-releaseLeadTime))) {
			s.release(w)
		}
		if !w.schedulable() || !c.ownsOrBorrows(w) {
			continue
		}
		if w.class == c {
			own++
		} else if w.surplusSince == 0 {
			borrowed += len(w.slots(c))
		}
		if c.slotShortfall > 0 {
			busy += count(w.slots(c), func(gpus slot) bool { return gpus.contended() || slices.ContainsFunc(gpus.occupants(), (*engine).busy) })
		}
	}
	c.slots = own + borrowed

	// A request never waits for the planner, whose estimates lag and which knows no cold starts.
	if c.slotShortfall > 0 && own < c.maxReplicas && c.slots > 0 && (c.hasUnplaceableModel || busy >= c.slots && s.isSwamped(c)) {
		c.askForSpareSlot(s.now)
	}
	desired := c.hold
	if borrowed == 0 && s.isActive(c) {
		desired = max(desired, 1)
	}
	if len(c.models) > 0 && !s.dueOrSetTimer(c.spareUntil) {
		desired = max(desired, c.spareSlots-borrowed)
	}
	spare := max(c.spare, desired)
	if d := s.displacement; d != nil && d.caps(c) { // Workers are being drained for another class.
		desired, spare = min(desired, d.maxWorkers[c]), min(spare, d.maxWorkers[c])
	}
	if next := (SetDesiredWorkers{c.Name, desired, spare - desired}); next != c.desired {
		c.desired = next
		s.emit(next)
	}
	if desired > 0 { // Make sure that the scheduler runs again even if no event arrives.
		s.dueOrSetTimer(s.lastBackgroundRound.Add(backgroundInterval))
	}
	s.markSurplus(c, own-spare)
	s.releaseSurplus(c)
}

// isSwamped reports whether the models that wait need another slot at once. Among several rented workers, late requests to
// warm models come by chance, and are left to the plan.
func (s *planner) isSwamped(c *class) bool {
	return (s.cfg.KeepWarm || c.slots == 1) && c.slotShortfall >= swampedShare*float64(c.slots) ||
		s.startBacklog(c) > maxStartBacklog*time.Duration(c.slots)
}

// startBacklog is the time of one slot that the starts would take for which requests wait, and which have not begun.
func (s *planner) startBacklog(c *class) (sum time.Duration) {
	for _, m := range s.active {
		if m.class == c && len(m.engines) == 0 && m.failures == 0 && c.sample != nil {
			sum += time.Duration(s.gpuShare(m) * float64(m.timesOn(c.sample).Start))
		}
	}
	return sum
}

// markSurplus chooses the workers that a class has too many. Their engines then move to the others in the background.
func (s *planner) markSurplus(c *class, excess int) {
	var marked, others []*worker
	for _, w := range c.workers {
		switch {
		case excess <= 0 || !w.schedulable() || s.cfg.keepsWarm(w):
			w.surplusSince = 0
		case w.surplusSince != 0:
			marked = append(marked, w)
		case !w.hasPinned() && (w.AlsoClasses == nil || !w.hasEngine(isLastReplicaInUse(s.now))):
			others = append(others, w)
		}
	}
	if excess > 1 && slices.ContainsFunc(marked, func(w *worker) bool { return s.now > w.surplusSince.Add(maxScaleDownTime) }) {
		excess-- // The others lack room that the plan does not know of, so one more stays to take the rest.
	}
	for len(marked) > max(excess, 0) {
		w := slices.MaxFunc(marked, leavesFirst)
		w.surplusSince, marked = 0, without(marked, w)
	}
	for len(marked) < excess && len(others) > 0 && s.startBacklog(c) == 0 {
		w := slices.MinFunc(others, leavesFirst)
		grace := s.cfg.WorkerIdleTimeout // A new worker may be there to prewarm models.
		if c.hold > 0 && !s.cfg.KeepWarm {
			grace /= 5
		}
		if !s.dueOrSetTimer(w.joinedAt.Add(grace)) {
			return
		}
		w.surplusSince, marked, others = s.now, append(marked, w), without(others, w)
		w.exitReason = because(ScaledDown, "the load needs %d of %d workers", c.desired.Workers, len(c.workers))
	}
}

// leavesFirst orders workers for scale-down. A node is paid for until its last worker has left, so the emptiest goes first.
func leavesFirst(a, b *worker) int {
	keptOnHost := func(w *worker) (gpus int) {
		for _, x := range w.hostMemory.machine.workers {
			if x.surplusSince == 0 && x.schedulable() {
				gpus += len(x.devices)
			}
		}
		return gpus
	}
	// Packing a model's minimum replicas onto one node would undo their purpose.
	isRedundancy := func(e *engine) bool { return e.model.MinReplicas > 1 && e.usable() && e.pinned() }
	return cmp.Or(trueFirst(a.Cordoned, b.Cordoned), trueFirst(len(a.engines) == 0, len(b.engines) == 0),
		trueFirst(!a.hasEngine(isRedundancy), !b.hasEngine(isRedundancy)),
		keptOnHost(a)-keptOnHost(b), cmp.Compare(a.pressure(), b.pressure()), cmp.Compare(b.ID, a.ID))
}

// releaseSurplus releases the surplus workers on which no model in use depends.
func (s *Scheduler) releaseSurplus(c *class) {
	for _, w := range c.workers {
		if w.surplusSince == 0 || w.hasEngine(func(e *engine) bool { return e.replaces != nil && e.replaces.outdated() }) {
			continue
		}
		hasUnusedGPU := slices.ContainsFunc(w.devices, func(d *device) bool { return !slices.ContainsFunc(d.engines, isLastReplicaInUse(s.now)) })
		// The narrow models of a wide worker may need its own GPUs to move to.
		poolIsFull := w.hasEngine(func(e *engine) bool { return e.model.class.awaitingGPUsSince != 0 && e.model.class.slots == 0 })
		if !w.busy() && !w.hasEngine(isLastReplicaInUse(s.now)) && s.dueOrSetTimer(w.joinedAt.Add(s.cfg.WorkerIdleTimeout)) {
			s.release(w)
		} else if hasUnusedGPU && poolIsFull && !w.hasPinned() && !w.hasEngine((*engine).outdated) &&
			s.dueOrSetTimer(w.surplusSince.Add(s.cfg.WorkerIdleTimeout)) {
			w.draining = true
		}
	}
}

// retireSpareReplica ends a replica beyond the plan's. On owned GPUs, one stays for as long as it is in nobody's way.
func (s *Scheduler) retireSpareReplica(m *model) {
	n := count(m.engines, (*engine).upToDate)
	if n <= max(m.replicas.Least, m.MinReplicas, 1) || len(m.queue) > 0 {
		return
	}
	spare := slices.DeleteFunc(slices.Clone(m.engines), func(e *engine) bool {
		unwanted := e.worker.surplusSince != 0 || n > m.replicas.Most && (!s.cfg.KeepWarm || e.overcrowded(s.now))
		return !e.upToDate() || e.pinned() || !unwanted || s.now < e.readyAt.Add(s.cfg.WorkerIdleTimeout/2)
	})
	if len(spare) > 0 {
		slices.MinFunc(spare, func(a, b *engine) int {
			return cmp.Or(trueFirst(a.worker.surplusSince != 0, b.worker.surplusSince != 0), cmp.Compare(b.interference(), a.interference()))
		}).retire(because(ScaledDown, "the load needs %d of its %d replicas", max(m.replicas.Least, 1), n))
	}
}

func (c Config) keepsWarm(w *worker) bool {
	return c.KeepWarm && w.hasEngine((*engine).usable)
}

// isLastReplicaInUse returns a predicate for engines whose model is in use and has no other ready engine on a worker
// that will be kept.
func isLastReplicaInUse(now work.Time) func(*engine) bool {
	return func(e *engine) bool {
		return e.usable() && e.model.inUse(now) && !e.model.hasEngine(func(x *engine) bool {
			return x != e && x.Started() && x.usable() && x.worker.surplusSince == 0
		})
	}
}

func (w *worker) hasPinned() bool {
	return w.hasEngine(func(e *engine) bool { return e.pinned() && e.Desired() != Cold && !e.retired() })
}
