package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// claimReview ends the claims of parked tasks, and records which of them keep a job waiting. It walks the parked tasks
// in each Step that schedules a pool.
type claimReview struct {
	*step
	pools  *poolStore
	leases *leaseStore
	placer *placer

	nextEnd work.Time // of the timer that is set; not stored
}

// newClaimReview takes the stores and components that it uses.
func newClaimReview(st *step, s *stores, pl *placer) *claimReview {
	return &claimReview{step: st, pools: s.pools, leases: s.leases, placer: pl}
}

// maxBlockedKinds is how many kinds of queued task in each pool are checked for a wait behind a claim.
const maxBlockedKinds = 32

// run follows a scheduling cycle. It reports whether a claim has ended, which calls for another cycle.
func (cr *claimReview) run() (ended bool) {
	if len(cr.leases.parkedTasksByGPU) == 0 || !slices.ContainsFunc(cr.pools.all, func(p *pool) bool { return p.scheduled }) {
		return false
	}
	blocking, next := cr.blockingClaims(), never
	for _, t := range cr.leases.parkedTasks() {
		status := blocking[t.ID]
		status.Ended = t.hasLostClaim()
		if end := cr.placer.claimEnd(t); end != 0 && cr.now >= end {
			status, ended = ClaimStatus{Ended: true}, true
		}
		if !status.equal(t.lease.Claim.ClaimStatus) {
			cr.emit(ClaimChanged{t.ID, status})
		}
		if end := cr.placer.claimEnd(t); end != 0 {
			next = min(next, max(end, cr.now+1))
		}
	}
	if next != cr.nextEnd && next < never {
		cr.timers.Add(next, timer.ClaimEnd, work.Owner{})
	}
	cr.nextEnd = next
	return ended
}

// blockingClaims returns the status of each claim that keeps a task waiting. An empty GPU counts for one claim only.
func (cr *claimReview) blockingClaims() map[work.TaskID]ClaimStatus {
	all, counted := map[work.TaskID]ClaimStatus{}, map[int]bool{}
	for _, p := range cr.pools.all {
		heads := slices.DeleteFunc(cr.pools.subQueueHeads(p), (*Task).mayBorrowParked)
		for _, t := range heads[:min(len(heads), maxBlockedKinds)] {
			for _, g := range cr.placer.claimedGPUsWantedBy(t) {
				for _, lender := range cr.leases.parkedTasksByGPU[g] {
					if !cr.placer.keepsGPUsFrom(lender, t) {
						continue
					}
					status := all[lender.ID]
					status.BlocksJob = true
					if cr.gpuAt(g).IsUnallocated() && !counted[g] {
						counted[g] = true
						status.EmptyGPUs = append(status.EmptyGPUs, g)
					}
					all[lender.ID] = status
				}
			}
		}
	}
	return all
}

// claimedGPUsWantedBy lists the GPUs that only parked tasks keep from t, if it waits for GPUs.
func (pl *placer) claimedGPUsWantedBy(t *Task) (gpus []int) {
	claimed := pl.forbiddenLentGPUs(t)
	if len(claimed) == 0 || !pl.lacksGPUs(t) {
		return nil
	}
	excluded := pl.excludedGPUs(t, byParkedTask)
	isHolder := func(l *Lease) bool { return l.KeepsLentGPUs }
	for _, g := range pl.suitableGPUs(t.pool, t.request()) {
		n := g.Number
		isOnlyClaimed := slices.Contains(claimed, n) && !slices.Contains(excluded, n)
		if isOnlyClaimed && pl.inService(g) && !slices.ContainsFunc(pl.leasesOnGPU(n), isHolder) {
			gpus = append(gpus, n)
		}
	}
	return gpus
}

// lacksGPUs reports whether a task in the queue waits for GPUs, and not merely for CPUs, memory, a limit or a repair.
func (pl *placer) lacksGPUs(t *Task) bool {
	if t.IsParked() {
		return t.hasLostClaim() && pl.whyWakeForbidden(t).Code == ""
	}
	q := pl.query(t)
	switch own := t.Reservation(); {
	case q.Request.NeedsNoGPU(), own != nil && own.preempts():
		return false
	case pl.whyBlocked(t).Code != "", pl.blockedByLatencyReserve(t), !pl.cluster.Feasible(q.Pool, q.Request, true /* onlyUsable */):
		return false
	}
	defer pl.suspendOwnReservation(t)()
	q.Request.CPUMilli, q.Request.MemMiB = 0, 0
	return pl.find(t, q) == nil
}
