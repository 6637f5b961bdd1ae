package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// SpareMemory returns what a worker of one GPU could do without. The caller judges whether the worker is idle.
func (s *planner) SpareMemory(id event.WorkerID) work.SpareMemory {
	w := s.worker(id)
	if w == nil || len(w.devices) != 1 || w.UsableGPUMiB == 0 {
		return work.SpareMemory{}
	}
	free, _ := w.devices[0].Free(w.capacity())
	spare := work.SpareMemory{MiB: free, IdleMiB: free}
	keptMiB := func(x *engine) int64 {
		if x.CanSleep {
			return cmp.Or(x.pinnedMiB(), x.asleepMiB)
		}
		return x.pinnedMiB()
	}
	for _, e := range w.engines {
		spare.MiB = min(spare.MiB, e.availableMiB(keptMiB)-e.awakeFootprint())
		spare.IdleMiB = min(spare.IdleMiB, w.capacity()-e.awakeFootprint())
	}
	for _, m := range s.sortedModels {
		if len(m.engines) == 0 && w.canRun(m) {
			e := defaultEngine(w.allGPUs(), m)
			minMiB, _ := e.footprints()
			spare.MiB = min(spare.MiB, e.availableMiB((*engine).pinnedMiB)-minMiB)
		}
	}
	return spare
}
