package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// unload retires a model's engines, which stop once their requests have finished. The model is not
// prewarmed until it is requested again.
func (s *Scheduler) unload(m *model, why event.Reason) {
	m.unloaded = true
	m.class.pool.invalidatePlan()
	s.endStandby(m.current, done)
	m.dropResidents()
	s.refuseWhere(m, work.CodeConflict.Reasonf("model %s was unloaded before it was ready", m.Name),
		func(r *request) bool { return r.IsLoadCommand })
	for _, e := range m.engines {
		e.retire(why)
		e.worker.leave(s.now, vacated, event.Reason{}) // See releaseEmptiedWorkers.
	}
	if why.Code == event.Operator {
		s.vacateEmptyWorkers(m)
	}
}

// vacateEmptyWorkers marks the workers that an unloaded model holds without an engine, as it does after a failed start.
// One on which it has not failed stays while another model is in use, which may be about to grow or move there.
func (s *Scheduler) vacateEmptyWorkers(m *model) {
	for _, w := range s.workers {
		mayWantIt := func(other *model) bool {
			return w.canRun(other) && !other.unloaded && (len(other.engines) > 0 || other.usedUntil > s.now)
		}
		hasFailedHere := w.backoff[m].count > 0
		if len(w.engines) == 0 && w.canRun(m) && (hasFailedHere || !slices.ContainsFunc(s.sortedModels, mayWantIt)) {
			w.leave(s.now, vacated, event.Reason{})
		}
	}
}

// sleepIdle puts a model's idle engines to sleep if enough host memory is free. It never evicts another engine to free
// some.
func (s *Scheduler) sleepIdle(m *model, toDisk bool) {
	for _, e := range m.engines {
		if toDisk && e.CanRestOnDisk && e.Phase() == phase.Serving && e.idle() {
			s.command(e, phase.Discarding, event.Because(event.Operator, "it was told to sleep"), "")
		}
		free, _ := e.worker.hostMemory.freeMiB()
		if e.CanSleep && e.Phase() == phase.Serving && e.idle() && (e.sleepsToDisk() || e.sleepHostMiB()-e.host.MiB() <= free) {
			s.sleep(e, event.Because(event.Operator, "it was told to sleep"))
		}
	}
}

// Retiring reports whether a model has engines that were unloaded or replaced, and have not stopped yet.
func (s *Scheduler) Retiring(name string) bool {
	m := s.models[name]
	return m != nil && m.hasEngine((*engine).retired)
}

// refuseWhere rejects some of a model's queued requests.
func (s *Scheduler) refuseWhere(m *model, reason work.Reason, selected func(*request) bool) {
	for _, r := range slices.Clone(m.queue) {
		if selected(r) {
			s.refuse(r, reason, 0)
		}
	}
}

// clearFailures lets a model be tried again at once, on any worker.
func (s *workerSet) clearFailures(m *model) {
	m.failures, m.lastFailure, m.brokenUntil = 0, "", 0
	for _, w := range s.workers {
		delete(w.backoff, m)
	}
}

// expireIdle unloads the models that have been unused for their TTL, and sets a timer for the other idle ones. An engine
// that is still starting does not trigger the unload.
func (s *Scheduler) expireIdle() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			m := e.model
			mayExpire := m.TTL > 0 && m.outstandingRequests == 0 && !m.Pinned
			inService := e.Started() && !e.retired()
			if mayExpire && inService && s.dueOrSetTimer(max(m.lastUsed.Add(m.TTL), m.refused.retriesUntil)) {
				s.unload(m, event.Because(event.Expired, "it was unused for its TTL of %s", m.TTL))
			}
		}
	}
}

// releaseEmptiedWorkers releases workers whose last engine was unloaded or replaced, without waiting for
// Config.WorkerIdleTimeout.
func (s *Scheduler) releaseEmptiedWorkers() {
	for _, w := range s.workers {
		s.evacuate(w)
		if len(w.class.models) == 0 && w.schedulable() &&
			!w.hasEngine((*engine).usable) && !slices.ContainsFunc(s.sortedModels, w.canRun) {
			s.retireWorker(w, event.Because(event.Removed, "no model uses its worker"))
		}
		if w.exit.phase != vacated || w.hasEngine((*engine).retired) {
			continue
		}
		w.stay(vacated)
		if len(w.engines) == 0 && !s.hasQueue(w.class) {
			s.retireWorker(w, event.Because(event.ScaledDown, "its worker was empty"))
		}
	}
}

// hasQueue reports whether any queued request could be served by the workers of a class.
func (s *planner) hasQueue(c *class) bool {
	return slices.ContainsFunc(s.active, func(m *model) bool {
		return len(m.queue) > 0 && (m.class == c || slices.Contains(m.FallbackClasses, c.Name))
	})
}

// hasWork is busy, except that a pin without requests does not count.
func (w *worker) hasWork() bool {
	return w.allGPUs().contended() || w.hasEngine(func(e *engine) bool { return e.busy() && (!e.idle() || !e.Settled() || !e.pinned()) })
}

// IdleWorkers lists the workers that have had no request for minIdle, least loaded first. It returns none while another
// worker is about to return its GPUs, because those may be enough.
func (s *Scheduler) IdleWorkers(now work.Time, minIdle time.Duration) (ids []event.WorkerID) {
	var all []*worker
	for _, w := range s.workers {
		switch {
		case !w.schedulable() && w.inFlight == 0: // It is draining, preempted or released, and has nothing left to finish.
			return nil
		case w.schedulable() && !w.hasWork() && !w.isHeldByPins() && w.lastUsed.Add(minIdle) <= now && !s.hasQueue(w.class):
			all = append(all, w)
		}
	}
	slices.SortStableFunc(all, func(a, b *worker) int { return cmp.Compare(a.pressure(), b.pressure()) })
	for _, w := range all {
		ids = append(ids, w.ID)
	}
	return ids
}
