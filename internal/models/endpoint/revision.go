package endpoint

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// keepRevision gives an adopted engine the revision that it runs, so that its worker does not restart it.
func (l *workerLink) keepRevision(s *engineSlot, launch string) {
	if m := l.e.modelOf(s.ReplicaName); m != nil && m.Previous != nil && launch == m.Previous.Launching.Launch {
		spec := m.Previous.Launching.Engine
		spec.ReplicaName = s.ReplicaName
		s.Engine, s.upstreamName = spec, m.Previous.UpstreamName
	}
	s.Launch = cmp.Or(launch, s.Launch)
}

// lacksAdapter reports whether an engine of an earlier revision was started without what an adapter needs.
func (e *Endpoint) lacksAdapter(adapter *resolve.Model) bool {
	base := e.models[adapter.Base]
	if base == nil {
		return false
	}
	for _, l := range e.workers { // map order is irrelevant: any will do
		for name, s := range l.slots { // map order is irrelevant: any will do
			if event.ModelOf(name) == base.Name && s.Launch != base.Launching.Launch &&
				(s.LoRA.Rank < base.Launching.LoRA.Rank || base.Launching.LoRA.All != nil && !slices.Contains(s.LoRA.All, adapter.AsAdapter())) {
				return true
			}
		}
	}
	return false
}

// classify returns the other classes to which the pool could have granted the worker. The kinds of GPUs in a class change
// as hosts join, which must not restart an engine. So if no model has the worker's own class, it joins one of those.
func (l *workerLink) classify() (also []string) {
	own := l.ownClass()
	for _, name := range slices.Sorted(maps.Keys(l.e.classes)) {
		m, current := l.e.classes[name], l.e.classes[l.Class]
		r, like := m.Scheduling.Class.Request, own
		like.Request.Models, like.Request.Indexes = r.Models, r.Indexes
		suits := slices.Contains(m.Scheduling.GPUKinds, l.GPUKind) && sizing.Alike(l.GPUs)
		if len(r.Indexes) > 0 {
			if suits = resolve.HasSlot(l.indexes(), r); current != nil {
				like.Request.GPUs = r.GPUs
			}
		}
		switch {
		case like.String() != name || name == l.Class || !suits:
		case current == nil:
			l.Class = name
			return l.classify()
		case !m.Scheduling.CanRunOnWorkersOf(&current.Scheduling):
			also = append(also, name)
		}
	}
	return also
}
