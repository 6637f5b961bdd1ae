package control

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A pool's defaults are written into a user's submission, as if the user had typed them. Nothing that decides placement,
// order or preemption knows of them. Pods and the models' workers come by Submit, and get none.

// AddDefaults completes a spec. It leaves one that cannot run as it is, for submit to say why.
func (ad *Admission) AddDefaults(s *work.Spec, statesTimeLimit bool) {
	p, tenant := ad.pools.ByName[s.Pool], ad.quota.Tenant(s.Tenant)
	if p == nil || s.IsModelWorker() || s.Request.Validate() != nil {
		return
	}
	if tenant != nil {
		s.Groups = tenant.Groups
	}

	// A request that names its kinds needs narrowing too, because a family such as A100 stands for absent models as well.
	namesNone := len(s.Request.Models) == 0
	if !s.Request.NeedsNoGPU() && (p.HasKindLimits() || namesNone && p.DefaultKind != "") {
		kinds := ad.possibleKinds(p, *s)
		defaults := slices.DeleteFunc(slices.Clone(kinds), func(key string) bool { return !work.IsKind(p.DefaultKind, key) })
		switch {
		case namesNone && len(defaults) > 0:
			s.Request.Models = defaults
		case len(kinds) > 0 && p.HasKindLimits():
			s.Request.Models = kinds
		}
	}
	completeTimeLimit(p, s, statesTimeLimit)
}

// completeTimeLimit gives a spec its pool's default limit. One with a minimum gets at least that, and accepts the pool's
// maximum in place of a longer limit.
func completeTimeLimit(p *state.Pool, s *work.Spec, statesTimeLimit bool) {
	if byDefault := p.DefaultRun(s); s.MaxRuntime == 0 && !statesTimeLimit && byDefault > 0 {
		s.MaxRuntime = max(byDefault, s.MinRuntime)
	}
	if most := p.TimeLimit(s).MaxRun; 0 < s.MinRuntime && s.MinRuntime <= most {
		s.MaxRuntime = min(s.MaxRuntime, most)
	}
}

// possibleKinds lists the kinds that a task accepts, and that could ever hold it within its tenant's quota.
func (ad *Admission) possibleKinds(p *state.Pool, s work.Spec) []string {
	named := s.Request.Models
	return slices.DeleteFunc(ad.Cluster.Kinds(p.Name), func(kind string) bool {
		s.Request.Models = []string{kind}
		// A static pool rounds a MIG profile up to any whole GPU, but its mode may change while the task waits.
		lacksProfile := s.Request.Profile != "" && !ad.Cluster.Feasible(p.Name, state.DynamicRequest(&s, s.Request), false /* onlyUsable */)
		return len(named) > 0 && !slices.Contains(named, kind) || lacksProfile ||
			ad.CheckFeasible(&s) != nil || ad.CheckQuota(p, &s) != nil || ad.placer.CheckPinned(p, ad.placer.SparingModels(p, &s)) != nil
	})
}

// CopyDefaults gives a repeated submission what its first try got. The tenant's groups or quota may have changed since.
func CopyDefaults(s *work.Spec, first *state.Task, statesTimeLimit bool) {
	s.Groups = first.Spec.Groups
	got, named := first.Spec.Request.Models, s.Request.Models
	isUnnamed := func(kind string) bool { return len(named) > 0 && !slices.Contains(named, kind) }
	if first.Pool.HasKindRules() && len(got) > 0 && !slices.ContainsFunc(got, isUnnamed) {
		s.Request.Models = got
	}
	completeTimeLimit(first.Pool, s, statesTimeLimit)
}
