package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// An engine is an inference server, such as vLLM, for one model. It is awake with its weights on a GPU, or asleep with
// them in host memory. A worker is a task that holds GPUs and runs engines, and interchangeable workers form a class.

// unload retires a model's engines, which stop once their requests have finished. The model is not
// prewarmed until it is requested again.
func (s *Scheduler) unload(m *model) {
	m.unloaded = true
	s.refuseLoads(m, work.Reasonf(work.CodeConflict, "model %s was unloaded before it was ready", m.Name))
	for _, e := range m.engines {
		e.retired = true
		e.worker.releaseIfEmpty = true // See releaseEmptiedWorkers.
	}
}

// sleepIdle puts a model's idle engines to sleep if enough host memory is free. It never evicts another engine to free
// some.
func (s *Scheduler) sleepIdle(m *model) {
	for _, e := range m.engines {
		free, _ := e.worker.hostMemory.freeMiB()
		if e.CanSleep && e.state == Awake && e.inDesiredState() && e.idle() && e.sleepHostMiB()-e.hostMiB <= free {
			s.sleep(e)
		}
	}
}

// Retiring reports whether a model has engines that were unloaded or replaced, and have not stopped yet.
func (s *Scheduler) Retiring(name string) bool {
	m := s.models[name]
	return m != nil && slices.ContainsFunc(m.engines, func(e *engine) bool { return e.retired })
}

// refuseLoads rejects operators' queued commands to load a model. Inference requests stay queued.
func (s *Scheduler) refuseLoads(m *model, reason work.Reason) {
	for _, r := range slices.Clone(m.queue) {
		if r.IsLoadCommand {
			s.refuse(r, reason, 0)
		}
	}
}

// clearFailures lets a model be tried again at once, on any worker.
func (s *Scheduler) clearFailures(m *model) {
	m.failures, m.brokenUntil = 0, 0
	for _, w := range s.workers {
		delete(w.backoff, m.Name)
	}
}

// expireIdle unloads the models that have been unused for their TTL, and sets a timer for the other idle ones. An engine
// that is still starting does not trigger the unload.
func (s *Scheduler) expireIdle() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			m := e.model
			if m.TTL > 0 && m.outstandingRequests == 0 && !m.Pinned &&
				e.startComplete && !e.retired && s.dueOrSetTimer(m.lastUsed.Add(m.TTL)) {
				s.unload(m)
			}
		}
	}
}

// releaseEmptiedWorkers releases workers whose last engine was unloaded, without waiting for Config.WorkerIdleTimeout.
func (s *Scheduler) releaseEmptiedWorkers() {
	for _, w := range s.workers {
		if !w.releaseIfEmpty || slices.ContainsFunc(w.engines, func(e *engine) bool { return e.retired }) {
			continue
		}
		w.releaseIfEmpty = false
		if len(w.engines) == 0 && !s.hasQueue(w.class) {
			s.retireWorker(w)
		}
	}
}

// hasQueue reports whether any queued request could be served by the workers of a class.
func (s *Scheduler) hasQueue(c *class) bool {
	return slices.ContainsFunc(s.active, func(m *model) bool {
		return len(m.queue) > 0 && (m.class == c || slices.Contains(m.FallbackClasses, c.Name))
	})
}

// retireWorker releases a worker once its requests have finished, and does not replace it until load
// calls for that.
func (s *Scheduler) retireWorker(w *worker) {
	w.draining = true
	for _, c := range s.classes {
		if c.ownsOrBorrows(w) {
			c.resetLoad(s.now)
		}
	}
}

// IdleWorkers lists the workers that have had no request for minIdle, least loaded first. It returns none while another
// worker is about to return its GPUs, because those may be enough.
func (s *Scheduler) IdleWorkers(now work.Time, minIdle time.Duration) []WorkerID {
	var all []*worker
	for _, w := range s.workers {
		switch {
		case !w.schedulable() && w.inFlight == 0: // It is draining, preempted or released, and has nothing left to finish.
			return nil
		case w.schedulable() && !w.busy() && !w.hasPinned() && w.lastUsed.Add(minIdle) <= now && !s.hasQueue(w.class):
			all = append(all, w)
		}
	}
	slices.SortStableFunc(all, func(a, b *worker) int { return cmp.Compare(a.pressure(), b.pressure()) })
	var ids []WorkerID
	for _, w := range all {
		ids = append(ids, w.ID)
	}
	return ids
}
