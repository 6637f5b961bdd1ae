package explain

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// alternatives lists smaller requests or other pools with which a queued task would start now, and what an admin can do
// for it.
func (ex *Explainer) alternatives(t *state.Task) Advice {
	advice := Advice{task: t}
	if !ex.needsAdvice(t) {
		return advice
	}
	offer := func(r remedy.Remedy, pool string, request work.Request) bool {
		s := *t.Spec
		s.Pool = pool
		s.Request = request
		helps := ex.wouldStartInstead(t, s)
		if helps {
			advice.Remedies = append(advice.Remedies, r)
		}
		return helps
	}

	p := t.Pool
	for _, smaller := range ex.smallerRequests(p, t.Tenant(), t.Request()) {
		if offer(remedy.Remedy{Kind: remedy.SmallerRequest, Request: &smaller}, p.Name, smaller) {
			break
		}
	}
	if other := t.Spec.Request; len(other.Models) > 0 && p.HasKindRules() { // Naming no kind would not mean any kind.
		for _, kind := range ex.Cluster.Kinds(p.Name) {
			other.Models = []string{kind}
			if !slices.Contains(t.Spec.Request.Models, kind) && offer(remedy.Remedy{Kind: remedy.OtherGPUKind, Name: kind}, p.Name, other) {
				break
			}
		}
	} else if anyModel := t.Spec.Request; len(anyModel.Models) > 0 {
		anyModel.Models = nil
		offer(remedy.Remedy{Kind: remedy.AnyGPUModel}, p.Name, anyModel)
	}
	for _, o := range ex.pools.All {
		if o != p && o.Queue.Len() == 0 && o.CheckPriority(t.Spec) == nil {
			offer(remedy.Remedy{Kind: remedy.OtherPool, Name: o.Name}, o.Name, t.Spec.Request)
		}
	}
	if ex.waitsOnlyForBusyFloor(t) {
		inFile := ex.quota.Tenant(work.ModelsTenant).Source == work.FromConfig
		advice.Remedies = append(advice.Remedies, remedy.Remedy{Kind: remedy.NoFloor, InFile: inFile})
	}
	return advice
}

// waitsOnlyForBusyFloor reports whether a task could wait for ever for the models to pause, and would get their GPUs if
// they had no floor.
func (ex *Explainer) waitsOnlyForBusyFloor(t *state.Task) bool {
	p := t.Pool
	if !ex.pools.HasFloor(p) || !p.Floor.Busy || !ex.placer.Oversized(t) || ex.WhyWaiting(t).Obstacle != filter.ByFloor {
		return false
	}
	sparesPinned := ex.placer.FloorBeside(p, t.Request(), true /* onlyUsable */) >= ex.placer.HeldByPins(p)
	ahead, _, _ := ex.position(t)
	return sparesPinned && ahead == 0
}

// smallerRequests lists smaller requests of the same kind, largest first.
// It halves the gang down to one member, and then that member's GPUs: 2 members of 4 GPUs give 1×4, 1×2 and 1×1. For a
// request of one GPU or less, it lists the smaller MIG profiles.
func (ex *Explainer) smallerRequests(p *state.Pool, tenant string, r work.Request) (out []work.Request) {
	multiGPU := r.MemberCount() > 1 || r.GPUs > 1 // no slice can replace several GPUs
	for n := r.MemberCount() / 2; n >= 1; n /= 2 {
		reduced := r
		reduced.Members = n
		out = append(out, reduced)
	}
	r.Members = 0 // 0 means a single member.
	for n := r.GPUs / 2; n >= 1; n /= 2 {
		reduced := r
		reduced.GPUs = n
		out = append(out, reduced)
	}

	requestedMilli := ex.Cluster.MinMilli(p.Name, r) // in thousandths of a GPU
	if multiGPU || !p.SlicesGPUsFor(tenant) || r.NeedsNoGPU() {
		return out
	}

	for _, m := range ex.Cluster.CandidateModels(p.Name, r) {
		model := ex.Cluster.ModelAt(m)
		var smaller []work.Request
		for _, profile := range model.Profiles {
			// Take the profiles below both the request and a whole GPU, except for variants such as +me.
			if model.Milli(profile) < min(requestedMilli, 1000) && profile.Variant == "" {
				smaller = append(smaller, work.Request{Profile: profile.Name, Models: r.Models, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB})
			}
		}
		slices.SortStableFunc(smaller, func(a, b work.Request) int {
			return cmp.Compare(ex.Cluster.MinMilli(p.Name, b), ex.Cluster.MinMilli(p.Name, a))
		})
		out = append(out, smaller...)
	}
	return out
}
