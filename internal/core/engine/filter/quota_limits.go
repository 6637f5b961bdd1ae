package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file checks the limits that can block a task even though capacity is free: the limits of its tenant and its
// array, and the guaranteed quotas of other tenants.
//
// A parked task is suspended and has lent its GPUs until it wakes. Those GPUs still count against its tenant's limit.

// WhyBlocked explains why a task may not start regardless of free capacity. Like the other why functions here, it
// returns the zero Reason if nothing blocks the task.
func (pl *Placer) WhyBlocked(t *state.Task) work.Reason {
	switch {
	case pl.Now < pl.BackoffUntil(t):
		return work.WaitRetry.Reasonf("its allocation failed %d times in a row, which does not count as a task failure; next attempt at %s",
			t.AllocFailures, pl.BackoffUntil(t).Text())
	case pl.AwaitsOldSlices(t):
		return work.WaitTurn.Reasonf("it is restarting to be resized or moved, and its previous slices are being freed")
	}
	if reason := pl.WhyOverLimit(t); reason.Code != "" {
		return reason
	}
	return pl.Guarantees.WhyForbiddenBySize(t)
}

// WhyOverLimit says which limit of its tenant or array stops a queued task, if any.
func (pl *Placer) WhyOverLimit(t *state.Task) work.Reason {
	if tenant := pl.Quota.Tenant(t.Tenant()); tenant != nil && tenant.FillsDisk && !t.Spec.IsExternalLease() {
		return work.WaitLimit.Reasonf("the server's disk is short of space, and the logs of tenant %s take the most: its tasks wait "+
			"until there is room. gpupool task remove lists its ended tasks by size, and deletes those that you name", t.Tenant())
	}
	// OnEndOf is set for an on-end command (a hook that runs after another task ends). Those have a concurrency limit
	// even in a tenant without limits.
	if t.OnEndOf != 0 || pl.Quota.HasLimits(t.Tenant()) {
		if reason := pl.whyOverQuota(t); reason.Code != "" {
			return reason
		}
	}
	if a := pl.Arrays[t.Array]; a != nil && a.Limit > 0 && a.Running >= a.Limit {
		return work.WaitLimit.Reasonf("%d tasks of array %d are running, and its limit is %d", a.Running, t.Array, a.Limit)
	}
	return work.Reason{}
}

// whyOverQuota says which quota of its tenant stops t, if any. It checks, in order:
//   - the tenant's overall limits;
//   - the quota set aside for the tenant's tasks that are preempting others, or waking;
//   - the limits by GPU model;
//   - the GPU limit, including GPUs that the tenant is charged for but does not hold;
//   - the GPU limit, applied to the GPUs that the tenant's CPU and memory use would leave unusable.
func (pl *Placer) whyOverQuota(t *state.Task) work.Reason {
	need := pl.DemandOf(t)
	if reason := pl.Quota.WhyOverLimit(t.Tenant(), need); reason.Code != "" {
		return reason
	}

	// Quota that pending preemptors need is set aside. Otherwise a victim could restart on the quota that it has just
	// released.
	preemptorOutranksTask := func(r *state.Reservation) bool { return r.Preempts() && pl.Tasks[r.Task].MayPreemptByPriority(t) }
	pending := pl.Pools.PendingDemand(t)
	if pending != (quota.Usage{}) && // Other tasks of the tenant are waiting for their victims to leave.
		(slices.ContainsFunc(t.Pool.Reservations, preemptorOutranksTask) || // One of them could preempt t.
			pl.Quota.WhyOverLimit(t.Tenant(), need.Plus(pending)).Code != "") { // t and they would exceed a limit together.
		return work.WaitLimit.Reasonf("what is left of the quota limit of tenant %s is kept for tasks that are preempting others",
			t.Tenant())
	}

	if reason := pl.whyQuotaKeptForWake(t, need.Milli); reason.Code != "" {
		return reason
	}

	// One candidate model within its limit is enough.
	var reason work.Reason
	for _, m := range pl.Cluster.CandidateModels(t.Pool.Name, t.Request()) {
		reason = pl.Quota.WhyOverModelLimit(t.Tenant(), pl.Cluster.ModelAt(m).Key, need.Milli)
		if reason.Code == "" {
			break
		}
	}
	if reason.Code != "" || need.Milli == 0 {
		return reason
	}

	// If the limit rules out some GPUs, it blocks the task unless the task fits on the others.
	if over := pl.overcharge(t); over.ForbidsAny() {
		if q := pl.Query(t); !over.MayLeaveRoom(&q) || pl.Find(t, q) == nil {
			return over.Reason
		}
	}
	return pl.Quota.WhyStrandsGPUs(t.Tenant(), pl.Quota.Charged(t.Tenant()), pl.Quota.Demand(t.Pool.Name, need))
}

// overcharge tells on which GPUs t would take its tenant over its quota limit. That matters only if the tenant
// is charged for more than it holds, as for parked tasks; otherwise the other checks suffice.
func (pl *Placer) overcharge(t *state.Task) quota.Overcharge {
	// For example, a tenant with 2 GPUs in use and 1 lent by a parked task holds 2000 thousandths of a GPU, but is
	// charged for 3000.
	if name := t.Tenant(); pl.Quota.HasLimits(name) && pl.Quota.Charged(name).BlockedOrLentMilli > pl.Quota.Usage(name).Milli {
		return pl.Quota.Overcharge(name, pl.MinMilli(t))
	}
	return quota.Overcharge{}
}

// WhyPlacementForbidden explains which quota limit or guarantee would be violated by allocating parts to t.
func (pl *Placer) WhyPlacementForbidden(t *state.Task, parts []work.Part) work.Reason {
	if reason := pl.Quota.WhyPartsOverLimit(t.Tenant(), parts); reason.Code != "" {
		return reason
	}
	return pl.Guarantees.WhyForbidden(t, parts)
}

// WhyWakeForbidden explains which limit keeps a parked task from resuming on its original GPUs, even after its tenant's
// other tasks have left them. A parked task is still charged for those GPUs, so this happens only if a limit was
// lowered, or if its claim has ended.
func (pl *Placer) WhyWakeForbidden(t *state.Task) work.Reason {
	original := t.CurrentLease.Parts[0].OriginalParts()
	// Subtract what the tenant's other tasks hold on those GPUs, since t would replace them.
	for i, s := range original[0].Slices {
		original[0].Slices[i].Milli -= pl.Quota.HeldOn(t.Tenant(), s.GPU)
	}
	return pl.WhyPlacementForbidden(t, original)
}

// MayGrow reports whether limits allow a running task to grow by milli thousandths of a GPU. One of them is the
// latency reserve: the GPU capacity that a pool sets aside for inference and interactive work.
func (pl *Placer) MayGrow(t *state.Task, milli int) bool {
	p := t.CurrentLease.Parts[0]
	// Check the growth as an allocation of its own: on the task's first GPU, or as quota only if it has no slices.
	extra := work.Part{Host: p.Host, QuotaOnlyMilli: milli}
	if len(p.Slices) > 0 {
		extra = work.Part{Host: p.Host, Slices: []work.Slice{{GPU: p.Slices[0].GPU, Milli: milli}}}
	}
	return pl.WhyPlacementForbidden(t, []work.Part{extra}).Code == "" && !pl.OverLatencyReserve(t, milli)
}
