package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// guarantees keeps non-preemptible work off the capacity that is guaranteed to other tenants. It collects the GPUs that
// preemption cannot reclaim in a quota.NonPreemptibleUsage, which checks them against the guaranteed quotas. The GPUs
// of a booking (an advance reservation) count as soon as it is made, because long tasks are kept off them from then on.
// The result is cached; the first query after a state change walks all leases.
type guarantees struct {
	*env
	quota    *quota.Ledger
	bookings *booking.Calendar
	leases   *leaseStore

	cached   *quota.NonPreemptibleUsage
	cachedAt uint64 // env.factsApplied when cached was computed
}

// newGuarantees takes the stores and components that it uses.
func newGuarantees(s *stores) *guarantees {
	return &guarantees{env: s.env, quota: s.quota, bookings: s.bookings, leases: s.leases}
}

// whyForbidden explains why allocating parts to t would violate another tenant's guaranteed quota, or returns the zero
// Reason. Only non-preemptible tasks are checked. Parked (suspended) tasks are exempt, because their GPUs still count as
// non-preemptible usage. Each part is the allocation of one gang member.
func (gu *guarantees) whyForbidden(t *Task, parts []work.Part) work.Reason {
	if !gu.quota.AnyGuarantee() || len(gu.cluster.Hosts) == 0 || !t.nonPreemptible() || t.IsParked() {
		return work.Reason{}
	}
	// The latency reserve is the capacity that t must leave for latency-sensitive tasks.
	reason := gu.nonPreemptibleUsage().WhyCannotAdd(t.Tenant(), parts, t.milliReservedForInference())
	if reason == "" {
		return work.Reason{}
	}
	return work.WaitGuarantee.Reasonf("it cannot be preempted, so it may use only its tenant's guaranteed quota (%g GPUs) and "+
		"GPUs that are guaranteed to no one; %s",
		milliToGPUs(gu.quota.Guarantee(t.Tenant())), reason)
}

// whyForbiddenBySize is whyForbidden for a task that has no placement yet, using only its size. It skips the check if
// the tenant has a booking, since the task may fit there.
func (gu *guarantees) whyForbiddenBySize(t *Task) work.Reason {
	if !gu.quota.AnyGuarantee() || !t.nonPreemptible() ||
		slices.ContainsFunc(gu.bookings.All(), func(b *booking.Entry) bool { return b.Tenant == t.Tenant() }) {
		return work.Reason{}
	}
	// This part has only a size, in thousandths of a GPU, and names no GPUs.
	return gu.whyForbidden(t, []work.Part{{QuotaOnlyMilli: gu.minMilli(t)}})
}

// nonPreemptibleUsage returns the GPUs that bookings and non-preemptible leases hold.
func (gu *guarantees) nonPreemptibleUsage() *quota.NonPreemptibleUsage {
	if gu.cached == nil || gu.cachedAt != gu.factsApplied {
		gu.cached = gu.usageWithout(nil)
		gu.cachedAt = gu.factsApplied
	}
	return gu.cached
}

// usageWithout is nonPreemptibleUsage as it would be without a booking.
func (gu *guarantees) usageWithout(except *booking.Entry) *quota.NonPreemptibleUsage {
	usage := gu.quota.NewNonPreemptibleUsage()
	for _, b := range gu.bookings.All() {
		if b == except || b.All { // No guarantee holds during maintenance, and all do before and after it.
			continue
		}
		for _, part := range gu.wholeParts(gu.bookings.GPUs(b)) {
			usage.Add(b.Tenant, part)
		}
	}
	for _, l := range gu.leases.byKey { // map order is irrelevant: since leases do not overlap
		if !l.task.nonPreemptible() {
			continue
		}
		for _, p := range l.Parts {
			if p.Phase != PhaseFreed && gu.hostAt(p.Host).Up {
				part := p.Part
				if !l.Claim.Ended {
					part.Slices = slices.Concat(p.Slices, p.ParkedSlices)
				}
				usage.Add(l.tenant(), part)
			}
		}
	}
	return usage
}

// wholeParts returns one whole-GPU allocation for each of gpus.
func (gu *guarantees) wholeParts(gpus []int) (parts []work.Part) {
	for _, n := range gpus {
		parts = append(parts, work.Part{Host: gu.gpuAt(n).Host, Slices: []work.Slice{{GPU: n, Mode: gpu.ModeWhole, Milli: 1000}}})
	}
	return parts
}

// GuaranteeInForce is a tenant's guaranteed quota in GPUs. reduced says that it is less than what was set, because the
// guarantees add up to more than the GPUs in service.
func (e *Engine) GuaranteeInForce(tenant string) (gpus float64, reduced bool) {
	return milliToGPUs(e.quota.Guarantee(tenant)), e.quota.IsReduced(tenant)
}

// ExceedsReducedGuarantee reports whether a running task is a borrower because its tenant holds more than a guaranteed
// quota that was reduced. Any of that tenant's tasks may be the victim, so it applies to all that can be preempted.
func (e *Engine) ExceedsReducedGuarantee(t *Task) bool { return e.pools.exceedsReducedGuarantee(t) }

func (ps *poolStore) exceedsReducedGuarantee(t *Task) bool {
	return ps.quota.IsReduced(t.Tenant()) && ps.quota.Headroom(t.Tenant()) < 0 && !t.nonPreemptible()
}

func (ps *poolStore) claimableBy(t *Task) int {
	return ps.quota.ClaimableBy(t.Tenant(), ps.minMilli(t))
}

// claimIsRoundedUp reports whether a task is within its guaranteed quota only because a reduced one is rounded up to whole
// GPUs. There can be more such tasks than GPUs, so they take turns.
func (ps *poolStore) claimIsRoundedUp(t *Task) bool {
	return ps.quota.IsReduced(t.Tenant()) && ps.claimableBy(t) > ps.quota.Guarantee(t.Tenant()) && ps.withinGuarantee(t) &&
		ps.quota.NeedsRoundingUp(t.Tenant(), t.pool.Name, ps.demandOf(t).Plus(ps.pendingDemand(t)))
}

// protectedFrom is how much of a tenant's usage t may not take by its guaranteed quota, in thousandths of a GPU.
func (ps *poolStore) protectedFrom(t *Task, tenant string) int {
	return ps.quota.Protected(tenant, t.Tenant(), ps.claimIsRoundedUp(t))
}

// rankRoundedUp is the rank of a task whose claim is rounded up.
func (ps *poolStore) rankRoundedUp(p *pool, tenant string, item queue.Item) queue.Rank {
	used, entitled, _ := p.shares.FairShare(ps.now, tenant)
	return queue.Rank{Class: queue.RoundedUp, SortKey: item.SortKey - queue.StrictHeadStart(used, entitled), ID: item.ID}
}
