package schedule

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// ShutOutBy returns the pinned models that leave a model no room on the workers of its pool, sorted. It returns nil if
// the scheduler can still make room: by a swap, by shrinking a pinned engine's cache, or by trading a worker.
func (s *Scheduler) ShutOutBy(name string) (pinned []string) {
	m := s.models[name]
	if m == nil || m.standby() != nil || m.hasEngine((*engine).outdated) {
		return nil
	}
	defer func(next work.Time) { s.nextTick = next }(s.nextTick) // Undo the ticks that isPlaceable requests.
	for _, w := range s.workers {
		if w.class.pool != m.class.pool || w.class.Request.NeedsNoGPU() {
			continue
		}
		if !w.schedulable() || !w.hasPinned() || w.mayMakeRoomFor(m) {
			return nil
		}
		for _, e := range w.engines {
			if e.pinnedMiB() > 0 && e.model.Name != name {
				pinned = append(pinned, e.model.Name)
			}
		}
	}
	if pinned == nil || s.isPlaceable(m) {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(pinned)))
}

// mayMakeRoomFor reports whether the worker's pinned engines may yet leave enough memory for a model.
func (w *worker) mayMakeRoomFor(m *model) bool {
	isChanging := func(e *engine) bool { return e.model.Pinned && !e.upToDate() && e.model != m }
	if w.hasEngine(isChanging) {
		return true
	}
	if !w.canRun(m) {
		return slices.Contains(w.class.fallbackClasses, m.class.Name) // Its models could move to a worker for m.
	}
	return slices.ContainsFunc(w.slots(m.class), func(gpus slot) bool {
		e := defaultEngine(gpus, m)
		return m.leastMiB(e.awakeFootprint()) <= e.availableMiB(func(x *engine) int64 {
			if x.pinnedMiB() == 0 || x.isLastMinimumReplica() { // See shrinkPinned.
				return x.pinnedMiB()
			}
			return x.model.leastMiB(x.pinnedMiB())
		})
	})
}

// leastMiB is what an engine of the model that takes presentMiB would take with the smallest KV cache.
func (m *model) leastMiB(presentMiB int64) int64 {
	if x := m.memory(); x.HasResizableKVCache() {
		return min(x.BaseMiB()+x.RequiredKVMiB(), presentMiB)
	}
	return presentMiB
}
