package serving

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// Models lists the models that a tenant may use, by name. The tenant "" may use all.
func (s *Serving) Models(tenant string, spec bool) []apitype.Model {
	now, _ := s.endpoint.Statuses()
	out := []apitype.Model{}
	all := s.all()
	visible := visibleTo(tenant, all)
	for _, k := range all {
		if !visible[k.Name] {
			continue
		}
		m := now[k.Name] // A standby server knows no state.
		m.State = cmp.Or(m.State, string(schedule.Cold))
		m.Copies = append([]apitype.ModelCopy{}, m.Copies...)
		m.ID = k.Name
		m.Object = "model"
		m.Created = k.Created.Unix()
		m.OwnedBy = "gpupool"
		m.Aliases = k.Aliases
		m.Fixed = k.Fixed
		m.Unlisted = k.Unlisted
		m.ContextLength = k.ContextLength
		m.Usage = s.usage.of(k.Name, tenant)
		if served := s.endpoint.Catalogue().Find(k.Name, ""); served != nil {
			m.ContextLength = served.ContextLength
		}
		if visible[k.Base] {
			m.Base = k.Base
		}
		if spec {
			m.Spec = &k.ModelSpec
			if k.Command == nil {
				m.Spec.Command = []string{}
			}
			m.RunsAs = s.runsAs(k)
		}
		out = append(out, m)
	}
	return out
}

// Statuses returns the state of each model, and how often a GPU went to another model.
func (s *Serving) Statuses() (all map[string]apitype.Model, switches uint64) {
	return s.endpoint.Statuses()
}

// Awake names the models that are awake on each worker, by its task.
func (s *Serving) Awake() map[uint64][]string {
	now, _ := s.endpoint.Statuses()
	out := map[uint64][]string{}
	for _, name := range slices.Sorted(maps.Keys(now)) {
		for _, c := range now[name].Copies {
			if c.State == string(schedule.Awake) {
				out[c.Task] = append(out[c.Task], name)
			}
		}
	}
	return out
}

// visibleTo is the set of models that a tenant may use. An adapter without tenants has those of its base.
func visibleTo(tenant string, all []stored) map[string]bool {
	visible := map[string]bool{}
	for _, k := range all {
		visible[k.Name] = tenant == "" || len(k.Tenants) == 0 || slices.Contains(k.Tenants, tenant)
	}
	for _, k := range all {
		if k.Base != "" && len(k.Tenants) == 0 && tenant != "" {
			visible[k.Name] = visible[k.Base]
		}
	}
	return visible
}

// Fit says how a model fits the pool's GPUs. It is nil for a model that cannot be served.
func (s *Serving) Fit(name string) *apitype.ModelFit {
	all, _ := s.describeAll(s.all())
	for _, d := range all {
		if d.Name == name {
			return s.fit(d, all)
		}
	}
	return nil
}

// Ledgers returns the memory ledger of each worker. Models that the tenant may not use have no name.
func (s *Serving) Ledgers(tenant string) []apitype.ModelGPU {
	visible, all := visibleTo(tenant, s.all()), s.endpoint.Ledgers()
	for _, g := range all {
		for i := range g.Engines {
			e := &g.Engines[i]
			if !visible[e.Model] && tenant != "" {
				e.Model = ""
			}
			e.Displaces = slices.DeleteFunc(e.Displaces, func(name string) bool { return !visible[name] })
		}
	}
	return all
}
