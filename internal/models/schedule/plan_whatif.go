package schedule

import (
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
)

// Resizes are imagined changes of some models' memory, by their names.
type Resizes map[string]func(cost.Model) cost.Model

// NeededWith returns the layout that a pool of Needs would need after some resizes. It applies only those that make a
// model in use smaller, and names these models. It changes no decision.
func (s *planner) NeededWith(now work.Time, poolName string, resizes Resizes) (needed layout.Layout, smaller []string) {
	view := s.at(now)
	p := view.pool(poolName)
	d := view.describe(p, func(m *model) bool { return view.isPlanned(m) && !m.Class.Request.NeedsNoGPU() })
	d.MeanOnly = true // The result is compared with that of estimateNeed.
	for i, m := range d.models {
		resize := resizes[m.Name]
		if resize == nil {
			continue
		}
		before := d.Models[i]
		after := view.describeModel(m.withMemory(resize(m.memory())), before.Class)
		if after.Base+after.MinCache < before.Base+before.MinCache {
			d.Models[i] = after
			smaller = append(smaller, m.Name)
		}
	}
	for _, c := range d.classes {
		c.describeSlowSwaps(d.models, d.Models)
	}
	return view.neededLayout(p, d), smaller
}

// withMemory returns a copy of the model, with the same load, that may only be read.
func (m *model) withMemory(memory cost.Model) *model {
	x := *m
	x.Memory = memory
	x.measuredMiB = memory.MeasuredMiB
	x.minKVMiB = memory.MinKVMiB
	x.startWithOthersAsleep = false
	return &x
}
