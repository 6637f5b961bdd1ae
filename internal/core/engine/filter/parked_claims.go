package filter

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A parked task has a claim on the GPUs that it freed: only tasks that will give them back may use them. The claim can
// end (idle/claim_review.go). Any job may then have those GPUs, and they stop counting against the tenant's quota. The task
// keeps its state and its host memory. When it wakes, it is first for its GPUs, but waits for the jobs on them.
//
// Two facts give a parked task's state: whether its claim has ended, and whether it has been woken.
//
//	claim  woken  its GPUs go to                      it may preempt there     counts against its quota
//	held   no     tasks that will give them back      -                        yes
//	held   yes    the same, until it has resumed      those tasks              yes
//	ended  no     any task                            -                        no
//	ended  yes    it, as they come free (mayWakeSoon) consenting jobs, models  no, but its limit is kept for it
//
// A claim ends at ClaimEnd, and is not regained before the task has resumed. In the last state, a tenant's wakes pass
// each queued task only once (MustNotPass). In any state, a reservation or a guarantee can override the claim
// (OverridesClaim). KeepsGPUsFrom gives the third column, and MayReclaimFrom the fourth.

// maxShellBlock is for how long a detached shell keeps jobs waiting in a pool without an idle limit.
const maxShellBlock = 4 * time.Hour

// ClaimEnd is when a parked task's claim ends if nothing changes, or 0.
func (pl *Placer) ClaimEnd(t *state.Task) (end work.Time) {
	claim := t.CurrentLease.Claim
	switch maxIdle := t.PoolLimit().MaxIdle; {
	case claim.Ended:
	case maxIdle > 0:
		end = max(t.ParkedIdleSince().Add(maxIdle), pl.RecoveryGraceEnd)
	case claim.BlocksJob && t.IsForgettableShell():
		end = max(claim.ChangedAt.Add(maxShellBlock-claim.BlockedFor), t.DetachedAt.Add(maxShellBlock), pl.RecoveryGraceEnd)
	}
	if end != 0 && pl.mayWakeSoon(t) { // That test is slow, and every cycle asks this for every parked task.
		return 0
	}
	return end
}

// ClaimedUntil is when the last claim on a GPU ends if nothing changes, which may be never.
func (pl *Placer) ClaimedUntil(gpu int) (until work.Time) {
	for _, t := range pl.Leases.ParkedTasksByGPU[gpu] {
		if !t.HasLostClaim() {
			until = max(until, cmp.Or(pl.ClaimEnd(t), state.Never))
		}
	}
	return until
}

// mayWakeSoon reports whether a parked task has been woken, and only waits for tasks that will leave its GPUs. Otherwise
// keeping the rest of those GPUs for it could go on for ever.
func (pl *Placer) mayWakeSoon(t *state.Task) bool {
	return t.WakeRequested && pl.WhyWakeForbidden(t).Code == "" && pl.originalGPUsComeFree(t)
}

// originalGPUsComeFree reports whether all that keeps a parked task off its GPUs is expected to leave them.
func (pl *Placer) originalGPUsComeFree(t *state.Task) bool {
	mayNeverLeave := func(l *state.Lease) bool { return !t.MayReclaimFrom(l) && pl.Now >= pl.EndlessFrom(l) }
	hasStrongerClaim := func(other *state.Task) bool { return t.HasLostClaim() && !other.HasLostClaim() }
	return !state.AnyGPU(t.CurrentLease.Parts[0].OriginalParts(), func(g int) bool {
		return !pl.InService(pl.GPUAt(g)) || slices.ContainsFunc(pl.LeasesOnGPU(g), mayNeverLeave) ||
			slices.ContainsFunc(pl.Leases.ParkedTasksByGPU[g], hasStrongerClaim)
	})
}

// whyQuotaKeptForWake keeps a queued task from the quota that a waking task of its tenant or team needs. Without its claim, that
// task is no longer charged for its GPUs, so the tenant's own sweep could pass it again and again.
func (pl *Placer) whyQuotaKeptForWake(entry string, t *state.Task, needMilli int) work.Reason {
	if needMilli == 0 || len(pl.Leases.ParkedTasksByGPU) == 0 || !t.IsQueued() || t.IsPreempting() {
		return work.Reason{}
	}
	limit := quota.Allowance(pl.Quota.LimitMilli(entry))
	left := limit - pl.Quota.Usage(entry).Milli - needMilli
	wouldBeShort := func(parked *state.Task) bool {
		if !pl.Quota.Covers(entry, parked.Tenant()) || !parked.WakeRequested || !parked.HasLostClaim() {
			return false
		}
		milli := pl.MinMilli(parked)
		return left < milli && milli <= limit && pl.originalGPUsComeFree(parked) && pl.Guarantees.WhyForbiddenBySize(parked).Code == ""
	}
	for _, parked := range pl.Leases.ParkedTasksByGPU { // map order is irrelevant: any one is enough
		if slices.ContainsFunc(parked, wouldBeShort) {
			return work.WaitLimit.Reasonf("what is left of the quota limit of %s is kept for a parked task that is waking", work.DescribeHolder(entry))
		}
	}
	return work.Reason{}
}

// KeepsGPUsFrom reports whether a parked task keeps its GPUs from t, which may not borrow them.
func (pl *Placer) KeepsGPUsFrom(lender, t *state.Task) bool {
	if !lender.HasLostClaim() {
		return !pl.OverridesClaim(t, lender)
	}
	if t.IsParked() || t.IsPreempting() || lender.MustNotPass(t) {
		return false
	}
	return pl.mayWakeSoon(lender) && !pl.OverridesClaim(t, lender)
}

// Claimant returns a parked task that keeps a GPU from t, or nil.
func (pl *Placer) Claimant(gpu int, t *state.Task) *state.Task {
	for _, lender := range pl.Leases.ParkedTasksByGPU[gpu] {
		if pl.KeepsGPUsFrom(lender, t) {
			return lender
		}
	}
	return nil
}

// YieldsToPassedTask reports whether a task that t must not pass can start now.
func (pl *Placer) YieldsToPassedTask(t *state.Task) bool {
	return t.HasLostClaim() && slices.ContainsFunc(pl.Pools.SubQueueHeads(t.Pool), func(queued *state.Task) bool {
		if !t.MustNotPass(queued) || pl.WhyBlocked(queued).Code != "" || pl.Pools.AboveFloor(queued) {
			return false
		}
		parts, _ := pl.Choose(queued, pl.Query(queued))
		return parts != nil
	})
}

// ClaimedGPUsWantedBy lists the GPUs that only parked tasks keep from t, if it waits for GPUs.
func (pl *Placer) ClaimedGPUsWantedBy(t *state.Task) (gpus []int) {
	claimed := pl.ForbiddenLentGPUs(t)
	if len(claimed) == 0 || !pl.lacksGPUs(t) {
		return nil
	}
	excluded := pl.ExcludedGPUs(t, ByParkedTask)
	isHolder := func(l *state.Lease) bool { return l.KeepsLentGPUs }
	for _, g := range pl.SuitableGPUs(t.Pool, t.Request()) {
		n := g.Number
		isOnlyClaimed := slices.Contains(claimed, n) && !slices.Contains(excluded, n)
		if isOnlyClaimed && pl.InService(g) && !slices.ContainsFunc(pl.LeasesOnGPU(n), isHolder) {
			gpus = append(gpus, n)
		}
	}
	return gpus
}

// lacksGPUs reports whether a task in the queue waits for GPUs, and not merely for CPUs, memory, a limit or a repair.
func (pl *Placer) lacksGPUs(t *state.Task) bool {
	if t.IsParked() {
		return t.HasLostClaim() && pl.WhyWakeForbidden(t).Code == ""
	}
	q := pl.Query(t)
	switch own := t.Reservation(); {
	case q.Request.NeedsNoGPU(), own != nil && own.Preempts():
		return false
	case pl.WhyBlocked(t).Code != "", pl.BlockedByLatencyReserve(t), !pl.Cluster.Feasible(q.Pool, q.Request, true /* onlyUsable */):
		return false
	}
	defer pl.SuspendOwnReservation(t)()
	q.Request.CPUMilli, q.Request.MemMiB = 0, 0
	return pl.Find(t, q) == nil
}
