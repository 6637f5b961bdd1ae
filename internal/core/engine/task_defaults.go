package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A pool's defaults are written into a user's submission, as if the user had typed them. Nothing that decides placement,
// order or preemption knows of them. Pods and the models' workers come by Submit, and get none.

// SubmitWithDefaults is Submit for a user's task or lease. It adds the tenant's groups, and the pool's default kind of GPU
// and time limit.
type SubmitWithDefaults struct {
	Spec            work.Spec
	StatesTimeLimit bool // its user gave one, so a MaxRuntime of 0 asks for the pool's maximum
}

func (ev SubmitWithDefaults) apply(e *Engine) {
	ad, s := e.admission, &ev.Spec
	if id, isRepeated := ad.taskStore.keys[idempotencyKey(s)]; s.IdempotencyKey != "" && isRepeated {
		copyDefaults(s, ad.tasks[id], ev.StatesTimeLimit)
	} else {
		ad.addDefaults(s, ev.StatesTimeLimit)
	}
	e.step.out.Err = ad.submit(s, nil)
}

// addDefaults completes a spec. It leaves one that cannot run as it is, for submit to say why.
func (ad *admission) addDefaults(s *work.Spec, statesTimeLimit bool) {
	p, tenant := ad.pools.byName[s.Pool], ad.quota.Tenant(s.Tenant)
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
	if s.MaxRuntime == 0 && !statesTimeLimit {
		s.MaxRuntime = p.defaultRun(s)
	}
}

// possibleKinds lists the kinds that a task accepts, and that could ever hold it within its tenant's quota.
func (ad *admission) possibleKinds(p *pool, s work.Spec) []string {
	named := s.Request.Models
	return slices.DeleteFunc(ad.cluster.Kinds(p.Name), func(kind string) bool {
		s.Request.Models = []string{kind}
		// A static pool rounds a MIG profile up to any whole GPU, but its mode may change while the task waits.
		lacksProfile := s.Request.Profile != "" && !ad.cluster.Feasible(p.Name, dynamicRequest(&s, s.Request), false /* onlyUsable */)
		return len(named) > 0 && !slices.Contains(named, kind) || lacksProfile ||
			ad.checkFeasible(&s) != nil || ad.checkQuota(p, &s) != nil || ad.placer.checkPinned(p, ad.placer.sparingModels(p, &s)) != nil
	})
}

// copyDefaults gives a repeated submission what its first try got. The tenant's groups or quota may have changed since.
func copyDefaults(s *work.Spec, first *Task, statesTimeLimit bool) {
	s.Groups = first.Spec.Groups
	got, named := first.Spec.Request.Models, s.Request.Models
	isUnnamed := func(kind string) bool { return len(named) > 0 && !slices.Contains(named, kind) }
	if first.pool.HasKindRules() && len(got) > 0 && !slices.ContainsFunc(got, isUnnamed) {
		s.Request.Models = got
	}
	if s.MaxRuntime == 0 && !statesTimeLimit {
		s.MaxRuntime = first.pool.defaultRun(s)
	}
}

// KindsOfPlainJob lists the kinds to which the settings confine a tenant's job for one GPU that names none, if they do.
func (e *Engine) KindsOfPlainJob(pool, tenant string) []string {
	s := &work.Spec{Tenant: tenant, Pool: pool, Request: work.Request{GPUs: 1}}
	e.admission.addDefaults(s, true /* statesTimeLimit */)
	return s.Request.Models
}
