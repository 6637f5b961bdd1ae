package serving

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Models lists the models that a tenant may use, sorted by name. An empty tenant selects all models.
func (s *Serving) Models(tenant string, includeSpec bool) []apitype.Model {
	return s.describeModels(tenant, includeSpec, func(all []catalog.Model) []catalog.Model { return all })
}

// ModelsFor is Models with the specs, for only those that have a name or alias, and for the ones that they depend on.
func (s *Serving) ModelsFor(tenant, name string) []apitype.Model {
	return s.describeModels(tenant, true /* includeSpec */, func(all []catalog.Model) []catalog.Model { return catalog.Related(all, name) })
}

// describeModels describes a selection of the models, which must include the bases and targets of each.
func (s *Serving) describeModels(tenant string, includeSpec bool, choose func([]catalog.Model) []catalog.Model) []apitype.Model {
	pending := s.preparer.pendingLoads() // It is read first, or a load that passes to the endpoint meanwhile would be missed.
	all, problems := s.listed().withProblems()
	all = choose(all)
	visible := catalog.VisibleTo(tenant, all)
	statuses, _ := s.engineStatuses(func(name string) bool { return visible[name] })
	out := make([]apitype.Model, 0, len(all))
	for _, def := range all {
		if !visible[def.Name] {
			continue
		}
		m := statuses[def.Name] // Zero on a follower, which runs no engines.
		m.State = cmp.Or(m.State, string(phase.Cold))
		m.Copies = append([]apitype.ModelCopy{}, m.Copies...) // its replicas; never null in JSON
		m.Loading = m.Loading || pending[def.Name]
		m.ID = def.Name
		m.Object = "model"
		m.Created = def.Created.Unix()
		m.OwnedBy = "gpupool"
		m.Aliases = def.Aliases
		m.Remote, m.TakesSalt = def.IsRemote(), !slices.ContainsFunc(def.Names(), func(name string) bool { return !s.takesSalt(name) })
		m.Revision = def.DescribeRevision(m.Revision)
		s.preparer.describe(&def, &m)
		if def.Base != "" && m.Revision == nil {
			m.Reason = cmp.Or(def.History.Latest().Failure, m.Reason)
		}
		if p := problems[def.Name]; p != nil {
			m.Problem, m.Stage = p.Error(), ""
			m.Reason = "its entry in the configuration file has a problem, and is tried again: " + p.Error()
		}
		m.Fixed = def.FromConfig
		m.Unlisted = def.Unlisted
		m.ContextLength = def.ContextLength
		m.Usage = s.Usage().OfModel(def.Name, tenant)
		if served := s.endpoint.Catalogue().Find(def.Name, ""); served != nil && !def.IsSelector() {
			m.Kind, m.ContextLength = served.ListedKind, served.ListedContext
			if m.State == string(phase.Cold) && !m.Remote {
				m.Reason = cmp.Or(m.Reason, served.FilesReason, s.adviser.WhyNoNode(served))
			}
		}
		if visible[def.Base] {
			m.Base = def.Base
		}
		if includeSpec {
			m.Spec = def.ShownSpec()
			if m.Spec.Command == nil {
				m.Spec.Command = []string{}
			}
			m.RunsAs = s.runsAs(def)
		}
		out = append(out, m)
	}
	s.describeSelectors(out, all, visible, tenant)
	return out
}

// listing is what users are shown: the stored models, and the problems of those in the configuration file.
type listing struct {
	models   []catalog.Model
	problems map[string]*problem
}

// listed does not wait for a journal that stalls, because many clients list the models before they ask one.
func (s *Serving) listed() listing {
	problems := *s.reloader.problems.Load() // Read first, or a model that is repaired meanwhile would be in neither.
	all, stalled := fsutil.Try(&s.answers.journal, fsutil.Patience, s.store.all)
	if before := s.beforeHold.Load(); before != nil { // Read last, because a hold may begin meanwhile.
		return *before
	}
	if last := s.store.last.Load(); stalled != nil && last != nil {
		all = *last
	} else if stalled != nil {
		all = s.store.all()
	}
	return listing{all, problems}
}

// Statuses returns the state and the definition of each model, and the number of model swaps on GPUs. A follower runs no
// engines, and returns no models.
func (s *Serving) Statuses() (all map[string]apitype.Model, switches uint64) {
	all, switches = s.engineStatuses(func(string) bool { return true })
	if s.endpoint.Catalogue().IsLoaded() && !s.Loop.IsFollower() {
		for _, m := range s.Models("", true /* includeSpec */) {
			all[m.ID] = m
		}
	}
	return all, switches
}

// engineStatuses returns what the endpoint knows of the wanted models, with the requests that wait in the gateway.
func (s *Serving) engineStatuses(isWanted func(name string) bool) (all map[string]apitype.Model, switches uint64) {
	all, switches = s.endpoint.StatusesOf(isWanted)
	for name, m := range all { // map order is irrelevant: the iterations are independent
		if m.Waiting+m.Running > 0 && s.Limits != nil {
			m.Waiting += s.Limits.Waiting(name)
			all[name] = m
		}
	}
	return all, switches
}

// Finishing lists the removed models that still answer requests, and that a tenant could use.
func (s *Serving) Finishing(tenant string) (all []apitype.RemovedModel) {
	statuses, _ := s.endpoint.Statuses()
	for _, name := range slices.Sorted(maps.Keys(statuses)) {
		if n := statuses[name].Running; n > 0 && s.History.WasRemoved(name, tenant) && catalog.Find(s.listed().models, name) == nil {
			all = append(all, apitype.RemovedModel{ID: name, Running: n})
		}
	}
	return all
}

// AwakeByWorker returns the names of the awake models (those with weights on a GPU), by the task ID of their worker.
func (s *Serving) AwakeByWorker() map[uint64][]string {
	statuses, _ := s.endpoint.Statuses()
	out := map[uint64][]string{}
	for _, name := range slices.Sorted(maps.Keys(statuses)) {
		for _, replica := range statuses[name].Copies {
			if replica.State == string(phase.Awake) {
				out[replica.Task] = append(out[replica.Task], name)
			}
		}
	}
	return out
}

// findStored implements openai.Gateway.FindStored. A selector's request counts for its first target.
func (s *Serving) findStored(name, tenant string) string {
	all := s.store.all()
	def, visible := catalog.Owner(all, name), catalog.VisibleTo(tenant, all)
	if def == nil || !visible[def.Name] {
		return ""
	}
	for _, name := range def.Targets {
		if target := catalog.UsableTarget(all, visible, name); target != nil {
			return target.Name
		}
	}
	return def.Name
}

// Fit says how a model fits the pool's GPUs. It is nil for a model that cannot be served.
func (s *Serving) Fit(name string) *apitype.ModelFit {
	stored := s.store.all()
	if def := catalog.Find(stored, name); def != nil && def.IsSelector() {
		return selectorFit(def)
	} else if def != nil && def.IsRemote() {
		return s.remoteFit(def)
	}
	all, _ := s.resolver.resolveAll(stored)
	for _, d := range all {
		if d.Name == name {
			return s.adviser.Fit(d, all)
		}
	}
	return nil
}

// Warnings is modeladvice.Adviser.Warnings for the stored models.
func (s *Serving) Warnings() []string {
	all, _ := s.resolver.resolveAll(s.store.all())
	return s.adviser.Warnings(all)
}

// AdviseContexts is modeladvice.Adviser.AdviseContexts for the models that the endpoint has.
func (s *Serving) AdviseContexts(needs []apitype.ModelNeed) []apitype.ModelContextAdvice {
	needsNoEngine := func(m *resolve.Model) bool { return !m.NeedsEngine() }
	return s.adviser.AdviseContexts(slices.DeleteFunc(slices.Clone(s.endpoint.Catalogue().All), needsNoEngine), needs)
}

// MemoryLedgers returns how each worker's GPU memory is divided among its engines. The names of models that the tenant
// may not use are blanked.
func (s *Serving) MemoryLedgers(tenant string) []apitype.ModelGPU {
	visible, all := catalog.VisibleTo(tenant, s.listed().models), s.endpoint.Ledgers()
	for _, g := range all {
		for i := range g.Engines {
			e := &g.Engines[i]
			mayUse, exists := visible[e.Model]
			if e.Removed = !exists; e.Removed {
				mayUse = s.History.WasRemoved(e.Model, tenant)
			}
			if !mayUse && tenant != "" {
				e.Model = ""
			}
			// Displaces lists the models that waking this engine would evict.
			e.Displaces = slices.DeleteFunc(e.Displaces, func(name string) bool { return !visible[name] })
		}
	}
	return all
}
