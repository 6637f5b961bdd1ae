package serving

import (
	"cmp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
)

// recordRequest counts and logs a request that has ended.
func (s *Serving) recordRequest(c openai.Caller, u openai.Usage) {
	if u.Selector != "" {
		s.choices.add(u)
	}
	// The history also needs the model whose engines served the request. For a LoRA adapter, that is its base model.
	base := u.Model
	if m := s.endpoint.Catalogue().Find(base, ""); m != nil {
		base = cmp.Or(m.Base, base)
	}
	s.History.Add(c, u, base)
}

// Needs returns the GPUs that the models of each pool need and hold.
func (s *Serving) Needs() []apitype.ModelNeed { return s.endpoint.Needs() }

// sampleGPUs is a modelhistory.Sampler. A slice counts by its fraction of the GPU's memory.
func (s *Serving) sampleGPUs() modelhistory.Reading {
	r := modelhistory.Reading{Kept: float64(s.Loop.KeptForModels()), Sizes: map[string]modelhistory.Size{}}
	for _, n := range s.Needs() {
		r.Needed += n.Needed
	}
	workers, _ := s.pool.Tasks()
	for _, w := range workers {
		r.Held += float64(len(w.Devices)) * float64(w.SliceMiB) / float64(max(w.DeviceMiB, 1))
	}

	statuses, _ := s.endpoint.Statuses()
	replicas := s.endpoint.NeededReplicas()
	s.loadedMu.Lock()
	defer s.loadedMu.Unlock()
	for _, d := range s.loaded {
		m := d.Scheduling.Memory
		usable := max(cost.Usable(d.Device.TotalMiB), 1)
		mib := cmp.Or(d.Device.Size(m).AwakeMiB, usable) // A model of unknown size counts as a whole GPU.

		if m.DeclaredShare == 1 { // The user asked for whole GPUs.
			mib = usable
		} else if m.HasResizableKVCache() { // Count only what it needs to start.
			mib = m.BaseMiB() + m.RequiredKVMiB()
		}
		status := statuses[d.Name]
		starved := status.Waiting > 0 && status.State != "awake"
		r.Sizes[d.Name] = modelhistory.Size{
			GPUs: max(m.Devices, 1), Share: float64(mib) / float64(usable), Replicas: replicas[d.Name], Starved: starved,
		}
	}
	return r
}

// Activity returns the recent history that is visible to q.Tenant. It fills in q.Visible and q.Aliases.
func (s *Serving) Activity(q modelhistory.Query) apitype.ModelActivity {
	all := s.store.all()
	q.Visible, q.Aliases = catalog.VisibleTo(q.Tenant, all), map[string][]string{}
	for i := range all {
		if def := &all[i]; q.Visible[def.Name] {
			q.Aliases[def.Name] = def.Aliases
		}
	}
	if def := catalog.Owner(all, q.Model); def != nil && q.Visible[def.Name] {
		q.Model = def.Name
	}
	return s.History.Activity(q)
}

// recordTransition records and counts an engine's transition. Starts, stops and failures are logged too.
func (s *Serving) recordTransition(t event.Transition) {
	model := event.ModelOf(t.EngineName)
	x, notable := s.History.Explain(t)
	if s.CountTransition != nil {
		s.CountTransition(model, x)
	}
	log := s.Log.Info
	if t.Code == event.Failed {
		log = s.Log.Warn
	}
	if notable {
		log("an engine is "+x.Phase, "model", model, "task", x.Task, "why", x.Why())
	}
}
