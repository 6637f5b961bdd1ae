package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file checks the limits that can block a task even though capacity is free: the limits of its tenant, team and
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

// WhyOverLimit says which limit of its tenant, team or array stops a queued task, if any.
func (pl *Placer) WhyOverLimit(t *state.Task) work.Reason {
	if tenant := pl.Quota.Tenant(t.Tenant()); tenant != nil && tenant.FillsDisk && !t.Spec.IsExternalLease() {
		return work.WaitLimit.Reasonf("the server's disk is short of space, and the logs of tenant %s take the most: its tasks wait "+
			"until there is room. gpupool task remove lists its ended tasks by size, and deletes those that you name", t.Tenant())
	}
	// OnEndOf is set for an on-end command (a hook that runs after another task ends). Those have a concurrency limit
	// even in a tenant without limits.
	if t.OnEndOf != 0 || pl.Quota.HasOwnLimits(t.Tenant()) {
		if reason := pl.whyOverQuota(t.Tenant(), t); reason.Code != "" {
			return reason
		}
	}
	if reason := pl.whyOverTeamQuota(t); reason.Code != "" {
		return reason
	}
	if reason := pl.whyArrayIsFull(t); reason.Code != "" {
		return reason
	}
	return pl.whyGuaranteeKeptForWideTask(t)
}

func (pl *Placer) whyArrayIsFull(t *state.Task) work.Reason {
	if a := pl.Arrays[t.Array]; a != nil && a.Limit > 0 && a.Running >= a.Limit {
		return work.WaitLimit.Reasonf("%d tasks of array %d are running, and its limit is %d", a.Running, t.Array, a.Limit)
	}
	return work.Reason{}
}

// whyOverQuota says which quota of t's tenant or team stops it, if any. Besides whyNoneLeft, it checks:
//   - the limits by GPU model;
//   - the GPU limit, including GPUs that the entry is charged for but does not hold;
//   - the GPU limit, applied to the GPUs that the entry's CPU and memory use would leave unusable.
func (pl *Placer) whyOverQuota(entry string, t *state.Task) work.Reason {
	if pl.hasAmpleRoom(entry, t) {
		return work.Reason{}
	}
	need := pl.DemandOf(t)
	if reason := pl.whyNoneLeft(entry, t, need); reason.Code != "" {
		return reason
	}
	if reason := pl.whyOverAllModelLimits(entry, t, need.Milli); reason.Code != "" || need.Milli == 0 {
		return reason
	}

	// If the limit rules out some GPUs, it blocks the task unless the task fits on the others.
	if over := pl.overcharge(entry, t); over.ForbidsAny() {
		if q := pl.Query(t); !over.MayLeaveRoom(&q) || pl.Find(t, q) == nil {
			return over.Reason
		}
	}
	return pl.whyStrandsGPUs(entry, t, need)
}

// hasAmpleRoom is a shortcut for whyOverQuota. It is true only if that would find nothing.
func (pl *Placer) hasAmpleRoom(entry string, t *state.Task) bool {
	isPreempting := func(p *state.Pool) bool { return slices.ContainsFunc(p.Reservations, (*state.Reservation).Preempts) }
	if !t.IsQueued() || t.OnEndOf != 0 || len(pl.Leases.ParkedTasksByGPU) > 0 || slices.ContainsFunc(pl.Pools.All, isPreempting) {
		return false
	}
	r := t.Request()
	return pl.Quota.HasAmpleRoom(entry, t.Pool.Name, state.Demand(r, r.MemberCount()*(1000*max(r.GPUs, 1)+r.QuotaOnlyMilli)+pl.widestMilli(entry)))
}

// whyNoneLeft checks an entry's overall limits, and what is set aside for its tasks that are preempting others, or waking, or
// wider than t.
func (pl *Placer) whyNoneLeft(entry string, t *state.Task, need quota.Usage) work.Reason {
	if reason := pl.Quota.WhyOverLimit(entry, need); reason.Code != "" {
		return reason
	}

	// Quota that pending preemptors need is set aside. Otherwise a victim could restart on the quota that it has just
	// released.
	preemptorOutranksTask := func(r *state.Reservation) bool { return r.Preempts() && pl.Tasks[r.Task].MayPreemptByPriority(t) }
	pending := pl.Pools.PendingDemandOf(entry, t)
	if pending != (quota.Usage{}) && // Other tasks of the entry are waiting for their victims to leave.
		(slices.ContainsFunc(t.Pool.Reservations, preemptorOutranksTask) || // One of them could preempt t.
			pl.Quota.WhyOverLimit(entry, need.Plus(pending)).Code != "") { // t and they would exceed a limit together.
		return work.WaitLimit.Reasonf("what is left of the quota limit of %s is kept for tasks that are preempting others",
			work.DescribeHolder(entry))
	}

	if reason := pl.whyQuotaKeptForWake(entry, t, need.Milli); reason.Code != "" {
		return reason
	}
	return pl.whyKeptForWideTask(entry, t, "" /* key */, need.Milli)
}

func (pl *Placer) whyStrandsGPUs(entry string, t *state.Task, need quota.Usage) work.Reason {
	return pl.Quota.WhyStrandsGPUs(entry, pl.Quota.Charged(entry), pl.Quota.Demand(t.Pool.Name, need))
}

// whyOverAllModelLimits finds nothing if one candidate model is within its limits. For a team, that means the member's too.
func (pl *Placer) whyOverAllModelLimits(entry string, t *state.Task, milli int) (reason work.Reason) {
	if !pl.Quota.HasModelLimits(entry) {
		return reason
	}
	for _, m := range pl.Cluster.CandidateModels(t.Pool.Name, t.Request()) {
		key := pl.Cluster.ModelAt(m).Key
		if work.IsTeam(entry) && pl.Quota.WhyOverModelLimit(t.Tenant(), key, milli).Code != "" {
			continue
		}
		if reason = pl.whyOverModelLimit(entry, t, key, milli); reason.Code == "" {
			break
		}
	}
	return reason
}

func (pl *Placer) whyOverModelLimit(entry string, t *state.Task, key string, milli int) work.Reason {
	if reason := pl.Quota.WhyOverModelLimit(entry, key, milli); reason.Code != "" {
		return reason
	}
	return pl.whyKeptForWideTask(entry, t, key, milli)
}

// WhyModelExhausted says which limit by GPU model keeps t off every GPU of the model with this key, if any.
func (pl *Placer) WhyModelExhausted(t *state.Task, key string) work.Reason {
	milli := pl.MinMilli(t)
	reason := pl.Quota.WhyOverModelLimit(t.Tenant(), key, milli)
	if team := pl.Quota.TeamOf(t.Tenant()); reason.Code == "" && pl.Quota.HasModelLimits(team) && len(pl.ownBookedGPUs(t)) == 0 {
		return pl.whyOverModelLimit(team, t, key, milli)
	}
	return reason
}

// exhaustedModels returns the models for which there is a WhyModelExhausted. It is nil without limits by model.
func (pl *Placer) exhaustedModels(t *state.Task) placement.ModelSet {
	if !pl.Quota.HasModelLimits(t.Tenant()) && !pl.Quota.HasModelLimits(pl.Quota.TeamOf(t.Tenant())) {
		return nil
	}
	out := placement.ModelSet{}
	for n, m := range pl.Cluster.Models() {
		if pl.WhyModelExhausted(t, m.Model.Key).Code != "" {
			out[n] = true
		}
	}
	return out
}

// overLimitGPUs lists the GPUs on which a queued task would exceed a limit of its tenant or team.
func (pl *Placer) overLimitGPUs(t *state.Task) []int {
	return append(pl.overcharge(t.Tenant(), t).ForbiddenGPUs(), pl.overTeamLimitGPUs(t)...)
}

// overcharge tells on which GPUs t would take its tenant or team over a quota limit. That matters only if the entry is
// charged for more than it holds, as for parked tasks; otherwise the other checks suffice.
func (pl *Placer) overcharge(entry string, t *state.Task) quota.Overcharge {
	// For example, a tenant with 2 GPUs in use and 1 lent by a parked task holds 2000 thousandths of a GPU, but is
	// charged for 3000.
	if pl.Quota.HasOwnLimits(entry) && pl.Quota.Charged(entry).BlockedOrLentMilli > pl.Quota.Usage(entry).Milli {
		return pl.Quota.Overcharge(entry, pl.MinMilli(t))
	}
	return quota.Overcharge{}
}

// WhyPlacementForbidden explains which quota limit or guarantee would be violated by allocating parts to t.
func (pl *Placer) WhyPlacementForbidden(t *state.Task, parts []work.Part) work.Reason {
	for entry := range pl.Quota.Levels(t.Tenant()) {
		if reason := pl.whyPartsOverLimit(entry, t, parts); reason.Code != "" {
			return reason
		}
	}
	return pl.Guarantees.WhyForbidden(t, parts)
}

func (pl *Placer) whyPartsOverLimit(entry string, t *state.Task, parts []work.Part) work.Reason {
	if work.IsTeam(entry) && pl.isOnOwnBooking(t, parts) {
		return work.Reason{}
	}
	return pl.Quota.WhyPartsOverLimit(entry, parts)
}

// WhyWakeForbidden explains which limit keeps a parked task from resuming on its original GPUs, even after its party's
// other tasks have left them. A parked task is still charged for those GPUs, so this happens only if a limit was
// lowered, or if its claim has ended.
func (pl *Placer) WhyWakeForbidden(t *state.Task) work.Reason {
	// Subtract what the entry's other tasks hold on those GPUs, since t would replace them.
	addedTo := func(entry string) []work.Part {
		original := t.CurrentLease.Parts[0].OriginalParts()
		for i, s := range original[0].Slices {
			original[0].Slices[i].Milli -= pl.Quota.HeldOn(entry, s.GPU)
		}
		return original
	}
	for entry := range pl.Quota.Levels(t.Tenant()) {
		if reason := pl.whyPartsOverLimit(entry, t, addedTo(entry)); reason.Code != "" {
			return reason
		}
	}
	return pl.Guarantees.WhyForbidden(t, addedTo(t.Tenant()))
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
