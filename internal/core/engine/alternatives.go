package engine

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// alternatives lists smaller requests or other pools with which a queued task would start now.
func (es *estimator) alternatives(t *Task) (out []string) {
	p := t.pool
	if es.placer.whyBlocked(t).Code != "" { // It would not start even with free GPUs.
		return nil
	}
	defer es.suspendOwnReservation(t)()
	unhide := es.placer.hideForbidden(t) // The searches below skip the GPUs that t may not use.
	defer unhide()
	r := p.requestOf(t)
	fits := func(pool string, r work.Request) bool {
		q := es.placer.query(t)
		q.Pool = pool
		q.Request = r
		return es.cluster.Find(q) != nil
	}

	for _, smaller := range es.smallerRequests(p, t.Tenant(), r) {
		if fits(p.Name, smaller) {
			out = append(out, smaller.String()+" would fit now")
			break
		}
	}
	if len(r.Models) > 0 {
		anyModel := r
		anyModel.Models = nil
		if fits(p.Name, anyModel) {
			out = append(out, "it would fit now without the GPU model constraint")
		}
	}
	for _, o := range es.pools.all {
		if o != p && o.queue.Len() == 0 && fits(o.Name, o.requestOf(t)) {
			out = append(out, "it would fit in pool "+o.Name+" now")
		}
	}
	return out
}

// smallerRequests lists smaller requests of the same kind, largest first.
// It halves the gang down to one member, and then that member's GPUs: 2 members of 4 GPUs give 1×4, 1×2 and 1×1. For a
// request of one GPU or less, it lists the smaller MIG profiles.
func (es *estimator) smallerRequests(p *pool, tenant string, r work.Request) (out []work.Request) {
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

	requestedMilli := es.cluster.MinMilli(p.Name, r) // in thousandths of a GPU
	if multiGPU || !p.slicesGPUsFor(tenant) || r.NeedsNoGPU() {
		return out
	}

	for _, m := range es.cluster.CandidateModels(p.Name, r) {
		model := es.cluster.ModelAt(m)
		var smaller []work.Request
		for _, profile := range model.Profiles {
			// Take the profiles below both the request and a whole GPU, except for variants such as +me.
			if model.Milli(profile) < min(requestedMilli, 1000) && profile.Variant == "" {
				smaller = append(smaller, work.Request{Profile: profile.Name, Models: r.Models, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB})
			}
		}
		slices.SortStableFunc(smaller, func(a, b work.Request) int {
			return cmp.Compare(es.cluster.MinMilli(p.Name, b), es.cluster.MinMilli(p.Name, a))
		})
		out = append(out, smaller...)
	}
	return out
}
