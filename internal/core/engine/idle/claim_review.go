package idle

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ClaimReview ends the claims of parked tasks, and records which of them keep a job waiting. It walks the parked tasks
// in each Step that schedules a pool.
type ClaimReview struct {
	*state.Step
	pools  *state.PoolStore
	leases *state.LeaseStore
	placer *filter.Placer

	NextEnd work.Time // of the timer that is set; not stored
}

// NewClaimReview takes the stores and components that it uses.
func NewClaimReview(st *state.Step, s *state.Stores, pl *filter.Placer) *ClaimReview {
	return &ClaimReview{Step: st, pools: s.Pools, leases: s.Leases, placer: pl}
}

// maxBlockedKinds is how many kinds of queued task in each pool are checked for a wait behind a claim.
const maxBlockedKinds = 32

// Run follows a scheduling cycle. It reports whether a claim has ended, which calls for another cycle.
func (cr *ClaimReview) Run() (ended bool) {
	if len(cr.leases.ParkedTasksByGPU) == 0 || !slices.ContainsFunc(cr.pools.All, func(p *state.Pool) bool { return p.Scheduled }) {
		return false
	}
	blocking, next := cr.blockingClaims(), state.Never
	for _, t := range cr.leases.ParkedTasks() {
		status := blocking[t.ID]
		status.Ended = t.HasLostClaim()
		if end := cr.placer.ClaimEnd(t); end != 0 && cr.Now >= end {
			status, ended = state.ClaimStatus{Ended: true}, true
		}
		if !status.Equal(t.CurrentLease.Claim.ClaimStatus) {
			cr.Emit(state.ClaimChanged{Task: t.ID, ClaimStatus: status})
		}
		if end := cr.placer.ClaimEnd(t); end != 0 {
			next = min(next, max(end, cr.Now+1))
		}
	}
	if next != cr.NextEnd && next < state.Never {
		cr.Timers.Add(next, timer.ClaimEnd, work.Owner{})
	}
	cr.NextEnd = next
	return ended
}

// blockingClaims returns the status of each claim that keeps a task waiting. An empty GPU counts for one claim only.
func (cr *ClaimReview) blockingClaims() map[work.TaskID]state.ClaimStatus {
	all, counted := map[work.TaskID]state.ClaimStatus{}, map[int]bool{}
	for _, p := range cr.pools.All {
		heads := slices.DeleteFunc(cr.pools.SubQueueHeads(p), (*state.Task).MayBorrowParked)
		for _, t := range heads[:min(len(heads), maxBlockedKinds)] {
			for _, g := range cr.placer.ClaimedGPUsWantedBy(t) {
				for _, lender := range cr.leases.ParkedTasksByGPU[g] {
					if !cr.placer.KeepsGPUsFrom(lender, t) {
						continue
					}
					status := all[lender.ID]
					status.BlocksJob = true
					if cr.GPUAt(g).IsUnallocated() && !counted[g] {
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
