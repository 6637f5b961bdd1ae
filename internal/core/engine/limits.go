package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file checks the limits that can block a task even though capacity is free: the limits of its tenant and its
// array, and the guarantees of other tenants.

// whyBlocked says why a task may not start whatever is free. The code is empty if it may.
func (pl *placer) whyBlocked(t *Task) work.Reason {
	switch {
	case pl.now < pl.backoffUntil(t):
		return work.Reasonf(work.WaitRetry, "its allocation failed %d times in a row, which does not count as a task failure; next attempt at %s",
			t.Failures, pl.backoffUntil(t).Text())
	case pl.awaitsOwnGPUs(t):
		return work.Reasonf(work.WaitTurn, "it is restarting to be resized or moved, and its previous slices are being freed")
	}
	if why := pl.whyOverLimit(t); why.Code != "" {
		return why
	}
	return pl.guarantees.whyNotAnywhere(t)
}

// whyOverLimit says which limit of its tenant or array stops a queued task, if any.
func (pl *placer) whyOverLimit(t *Task) work.Reason {
	if t.OnEndOf != 0 || pl.quota.Limited(t.Spec.Tenant) {
		if why := pl.whyOverQuota(t); why.Code != "" {
			return why
		}
	}
	if a := pl.arrays[t.Array]; a != nil && a.limit > 0 && a.running >= a.limit {
		return work.Reasonf(work.WaitLimit, "%d tasks of array %d are running, and its limit is %d", a.running, t.Array, a.limit)
	}
	return work.Reason{}
}

func (pl *placer) whyOverQuota(t *Task) work.Reason {
	need := pl.demandOf(t)
	if why := pl.quota.WhyOverLimit(t.Spec.Tenant, need); why.Code != "" {
		return why
	}
	// Otherwise a victim could start again on the quota that it has just released for its preemptor.
	displaced := func(r *Reservation) bool { return r.preempts() && pl.tasks[r.Task].displaces(t) }
	if pending := pl.pools.pendingDemand(t); pending != (quota.Usage{}) &&
		(slices.ContainsFunc(t.pool.Reservations, displaced) || pl.quota.WhyOverLimit(t.Spec.Tenant, need.Plus(pending)).Code != "") {
		return work.Reasonf(work.WaitLimit, "what is left of the quota limit of tenant %s is kept for tasks that are preempting others", t.Spec.Tenant)
	}
	var why work.Reason
	for _, m := range pl.cluster.Candidates(t.pool.Name, t.pool.requestOf(t)) {
		why = pl.quota.WhyOverModelLimit(t.Spec.Tenant, pl.cluster.ModelAt(m).Key, need.Milli)
		if why.Code == "" {
			break
		}
	}
	if why.Code != "" || need.Milli == 0 {
		return why
	}
	if off, why := pl.offLimits(t); len(off) > 0 && pl.find(t, pl.query(t)) == nil {
		return why
	}
	return pl.quota.WhyStrands(t.Spec.Tenant, pl.quota.Charged(t.Spec.Tenant), pl.quota.Demand(t.pool.Name, need))
}

// offLimits is quota.Ledger.OffLimits for a task. Unless its tenant is charged for more than it holds, the other checks suffice.
func (pl *placer) offLimits(t *Task) ([]int, work.Reason) {
	if name := t.Spec.Tenant; pl.quota.Limited(name) && pl.quota.Charged(name).Claimed > pl.quota.Usage(name).Milli {
		return pl.quota.OffLimits(name, pl.minMilli(t))
	}
	return nil, work.Reason{}
}

// whyNotParts says why quotas forbid a task the parts that placement has found for it.
func (pl *placer) whyNotParts(t *Task, parts []work.Part) work.Reason {
	if why := pl.quota.WhyPartsOverLimit(t.Spec.Tenant, parts); why.Code != "" {
		return why
	}
	return pl.guarantees.whyNot(t, parts)
}

// whyNotWoken says why limits forbid a parked task its own GPUs, even if its tenant's borrowers leave them. It is
// charged for them while it is parked, so that happens only after a limit was lowered.
func (pl *placer) whyNotWoken(t *Task) work.Reason {
	home := t.lease.Parts[0].home()
	for i, s := range home[0].Slices {
		home[0].Slices[i].Milli -= pl.quota.HeldOn(t.Spec.Tenant, s.GPU)
	}
	return pl.whyNotParts(t, home)
}

// mayGrow reports whether limits allow a running task milli more.
func (pl *placer) mayGrow(t *Task, milli int) bool {
	p := t.lease.Parts[0]
	more := work.Part{Host: p.Host, QuotaMilli: milli}
	if len(p.Slices) > 0 {
		more = work.Part{Host: p.Host, Slices: []work.Slice{{GPU: p.Slices[0].GPU, Milli: milli}}}
	}
	return pl.whyNotParts(t, []work.Part{more}).Code == "" && !pl.overLatencyReserve(t, milli)
}

// demandOf is the least that a queued task adds to its tenant's usage. A parked one lacks only its GPUs.
func (en *env) demandOf(t *Task) quota.Usage {
	if t.State == work.Parked {
		return quota.Usage{Milli: en.minMilli(t)}
	}
	return demand(t.pool.requestOf(t), en.minMilli(t)).Plus(quota.Usage{OnEnd: t.onEndCount()})
}

func demand(r work.Request, milli int) quota.Usage {
	n := int64(r.Count())
	return quota.Usage{Milli: milli, CPUMilli: n * r.CPUMilli, MemMiB: n * r.MemMiB, Running: 1}
}

// pendingDemand is what the other tasks of t's tenant will use once their victims have left.
func (ps *poolStore) pendingDemand(t *Task) (sum quota.Usage) {
	for _, p := range ps.all {
		for _, r := range p.Reservations {
			if o := ps.tasks[r.Task]; r.preempts() && o != t && o.Spec.Tenant == t.Spec.Tenant {
				sum = sum.Plus(ps.demandOf(o))
			}
		}
	}
	return sum
}
