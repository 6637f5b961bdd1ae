package schedule

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// worker is a task that holds GPUs and runs engines on them.
type worker struct {
	WorkerUpdated
	class            *class
	host             *host
	devices          []*device
	engines          []*engine
	inFlight         int                // requests on all its engines
	reportsGPUMemory bool               // it has reported an engine's GPU memory, so 0 means that none is held
	backoff          map[string]backoff // by model

	joined, firstServed, lastUsed work.Time
	clocksAdvancedAt              work.Time // see advanceClocks
	startProgressAt               work.Time // when a start here was last known to make progress

	deadline     work.Time // it was preempted and must be gone by then; 0 if not
	surplusSince work.Time // since when it is being emptied because load fell; 0 if not
	draining     bool      // it is released once its requests have finished
	released     bool
	vacated      bool // an engine here was unloaded, so the worker is released if that was its last

	prewarmed work.Time // the beginning of the last quiet period in which nothing was left to prewarm
}

// schedulable reports whether a worker may be given new requests and engines.
func (w *worker) schedulable() bool { return w.deadline == 0 && !w.draining && !w.released }

func (w *worker) allGPUs() slot { return slot{w, 0, len(w.devices)} }

func (w *worker) busy() bool {
	return w.allGPUs().contended() || slices.ContainsFunc(w.engines, (*engine).busy)
}

// engineOf returns the worker's engine of that name, or nil.
func (w *worker) engineOf(name string) *engine {
	for _, e := range w.engines {
		if e.name == name {
			return e
		}
	}
	return nil
}

// unusedEngineName returns a name for one more engine of a model.
func (w *worker) unusedEngineName(m *model) string {
	name := m.Name
	for n := 2; w.engineOf(name) != nil; n++ {
		name = EngineName(m.Name, n)
	}
	return name
}

func (s *Scheduler) workerIndex(id WorkerID) (int, bool) {
	return slices.BinarySearchFunc(s.workers, id, func(w *worker, id WorkerID) int { return cmp.Compare(w.ID, id) })
}

func (s *Scheduler) worker(id WorkerID) *worker {
	if i, ok := s.workerIndex(id); ok {
		return s.workers[i]
	}
	return nil
}

// setWorker adds a worker or updates its capacity.
func (s *Scheduler) setWorker(ev WorkerUpdated) {
	i, known := s.workerIndex(ev.ID)
	if !known {
		h := &host{machine: &host{}}
		for _, w := range s.workers {
			if w.Host == ev.Host && w.MemoryLimitKey == ev.MemoryLimitKey {
				h = w.host
			} else if w.Host == ev.Host {
				h.machine = w.host.machine
			}
		}
		w := &worker{class: s.class(ev.Class), host: h, joined: s.now, lastUsed: s.now, backoff: map[string]backoff{}}
		for range max(ev.Devices, 1) {
			w.devices = append(w.devices, &device{})
		}
		s.workers = slices.Insert(s.workers, i, w)
		h.workers, w.class.workers = append(h.workers, w), append(w.class.workers, w)
		h.machine.workers = append(h.machine.workers, w)
	}
	w := s.workers[i]
	if known {
		ev.Class, ev.Host = w.Class, w.Host
	}
	w.WorkerUpdated, w.host.capacityMiB = ev, ev.HostMiB
	w.host.machine.capacityMiB = ev.MachineMiB
	w.Engines = nil
	for _, x := range ev.Engines {
		if w.engineOf(x.Model) == nil {
			s.adopt(w, x)
		}
	}
}

func (s *Scheduler) removeWorker(id WorkerID) {
	w := s.worker(id)
	if w == nil {
		return
	}
	for _, e := range slices.Clone(w.engines) {
		s.removeEngine(e)
	}
	c := w.class
	w.released = true
	s.workers, c.workers = without(s.workers, w), without(c.workers, w)
	w.host.workers = without(w.host.workers, w)
	w.host.machine.workers = without(w.host.machine.workers, w)
	for _, c := range s.classes {
		if c.uses(w) && s.minSlots(c) == 0 {
			c.resetLoad(s.now) // A worker that is lost while idle is not replaced until a request comes.
		}
	}
}

func (s *Scheduler) release(w *worker) {
	if !w.released {
		w.released = true
		s.emit(ReleaseWorker{w.ID})
	}
}

// engine returns a worker's engine of that name, or nil.
func (s *Scheduler) engine(id WorkerID, name string) *engine {
	if w := s.worker(id); w != nil {
		return w.engineOf(name)
	}
	return nil
}

func (w *worker) canRun(m *model) bool {
	return (w.class == m.class || slices.Contains(m.FallbackClasses, w.Class)) && (w.Models == nil || slices.Contains(w.Models, m.Name))
}
