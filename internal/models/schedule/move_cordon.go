package schedule

import (
	"slices"

	"github.com/gpupool/gpupool/internal/models/schedule/capacity"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// evacuate empties a cordoned worker by a rollout, for which its engines count as outdated. That begins only once they have
// another worker to go to. Until then the worker serves as before, because a cordon alone must stop no model.
func (s *Scheduler) evacuate(w *worker) {
	if w.evacuating = w.Cordoned && w.schedulable(); !w.evacuating {
		return
	}
	hasOther := func(c *class) bool {
		return slices.ContainsFunc(s.workers, func(x *worker) bool { return !x.Cordoned && x.exit.phase < reclaimed && c.ownsOrBorrows(x) })
	}
	w.evacuating = hasOther(w.class) || len(w.engines) > 0 || !s.hasQueue(w.class)
	var lacking []*class
	for _, e := range w.engines {
		if m := e.model.current; !hasOther(m.class) {
			w.evacuating = false
			if !s.cfg.Autoscaled || m.inUse(s.now) { // An idle model is not worth a new node.
				lacking = append(lacking, m.class)
			}
		}
	}
	for _, c := range lacking {
		// A narrow worker would take a part of the successor's place, although its models can run on that too.
		canHostIt := func(x *class) bool {
			return c.Milli >= 1000 && x.Milli > c.Milli && slices.Contains(c.fallbackClasses, x.Name)
		}
		if !slices.ContainsFunc(lacking, canHostIt) {
			c.claimSlot(s.now, capacity.Cordon)
		}
	}
	if w.evacuating && len(w.engines) == 0 {
		s.retireWorker(w, event.Because(event.Moved, "its worker is being emptied"))
	}
}

// OnlyEvacuates reports whether a model's pending rollout changes nothing but its GPUs, which are cordoned.
func (s *Scheduler) OnlyEvacuates(name string) bool {
	m := s.models[name]
	isChanged := func(e *engine) bool { return e.model != m || !e.worker.Cordoned || e.worker.Obsolete }
	return m != nil && !m.OnTrial && (m.standby() == nil || !isChanged(m.standby())) &&
		!m.hasEngine(func(e *engine) bool { return e.outdated() && isChanged(e) })
}

// OnlyResizes reports whether a model's pending rollout merely restarts its present revision with other memory, as when
// another program has taken some of its GPU.
func (s *Scheduler) OnlyResizes(name string) bool {
	m := s.models[name]
	if m == nil || m.OnTrial {
		return false
	}
	// An engine that splits layers outgrows its GPUs without any change; see lacksLayout.
	isChanged := func(e *engine) bool {
		return e.model != m || e.worker.Obsolete || !e.worker.canRun(m) && !m.Memory.SplitsLayers
	}
	return (m.standby() == nil || !isChanged(m.standby())) && !m.hasEngine(func(e *engine) bool { return e.outdated() && isChanged(e) })
}
