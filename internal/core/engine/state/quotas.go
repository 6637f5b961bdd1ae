package state

import (
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ExceedsReducedGuarantee reports whether a task is preemptible, and its tenant holds more than a loss of hardware has
// left of its guarantee.
func (ps *PoolStore) ExceedsReducedGuarantee(t *Task) bool {
	return ps.Quota.IsReduced(t.Tenant()) && ps.Quota.Headroom(t.Tenant()) < 0 && !t.NonPreemptible()
}

func (ps *PoolStore) claimableBy(t *Task) int {
	return ps.Quota.ClaimableBy(t.Tenant(), ps.MinMilli(t))
}

// ClaimIsRoundedUp reports whether a task is within its guaranteed quota only because a reduced one is rounded up to whole
// GPUs. There can be more such tasks than GPUs, so they take turns.
func (ps *PoolStore) ClaimIsRoundedUp(t *Task) bool {
	return ps.Quota.IsReduced(t.Tenant()) && ps.claimableBy(t) > ps.Quota.Guarantee(t.Tenant()) && ps.WithinGuarantee(t) &&
		ps.Quota.NeedsRoundingUp(t.Tenant(), t.Pool.Name, ps.DemandOf(t).Plus(ps.PendingDemand(t)))
}

// ProtectedFrom is how much of a tenant's usage t may not take by its guaranteed quota, in thousandths of a GPU.
func (ps *PoolStore) ProtectedFrom(t *Task, tenant string) int {
	return ps.Quota.Protected(tenant, t.Tenant(), ps.ClaimIsRoundedUp(t))
}

// DemandOf is the minimum that starting t adds to its tenant's usage. A parked task adds only GPUs, since it kept its
// CPU and memory.
func (en *Env) DemandOf(t *Task) quota.Usage {
	if t.IsParked() {
		return quota.Usage{Milli: en.MinMilli(t)}
	}
	return Demand(t.Request(), en.MinMilli(t)).Plus(quota.Usage{OnEnd: t.onEndCount()})
}

// Demand is what a request counts against a quota if it gets so many thousandths of GPUs.
func Demand(r work.Request, milli int) quota.Usage {
	n := int64(r.MemberCount())
	return quota.Usage{Milli: milli, CPUMilli: n * r.CPUMilli, MemMiB: n * r.MemMiB, Running: 1}
}

// PendingDemand is what the other tasks of t's party will use once their victims have left.
func (ps *PoolStore) PendingDemand(t *Task) quota.Usage {
	return ps.PendingDemandOf(ps.Quota.PartyOf(t.Tenant()), t)
}

// PendingDemandOf is PendingDemand for t's tenant or team.
func (ps *PoolStore) PendingDemandOf(entry string, t *Task) (sum quota.Usage) {
	for _, p := range ps.All {
		for _, r := range p.Reservations {
			if o := ps.Tasks[r.Task]; r.Preempts() && o != t && ps.Quota.Covers(entry, o.Tenant()) {
				sum = sum.Plus(ps.DemandOf(o))
			}
		}
	}
	return sum
}
