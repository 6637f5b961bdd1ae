package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Guarantees keeps non-preemptible work off the capacity that is guaranteed to other tenants. It collects the GPUs that
// preemption cannot reclaim in a quota.NonPreemptibleUsage, which checks them against the guaranteed quotas. The GPUs
// of a booking (an advance reservation) count as soon as it is made, because long tasks are kept off them from then on.
// The result is cached; the first query after a state change walks all leases.
type Guarantees struct {
	*state.Env
	quota    *quota.Ledger
	bookings *calendar.Calendar
	Leases   *state.LeaseStore

	cached   *quota.NonPreemptibleUsage
	cachedAt uint64 // Env.FactsApplied when cached was computed
}

// NewGuarantees takes the stores and components that it uses.
func NewGuarantees(s *state.Stores) *Guarantees {
	return &Guarantees{Env: s.Env, quota: s.Quota, bookings: s.Bookings, Leases: s.Leases}
}

// WhyForbidden explains why allocating parts to t would violate another tenant's guaranteed quota, or returns the zero
// Reason. Only non-preemptible tasks are checked. Parked (suspended) tasks are exempt, because their GPUs still count as
// non-preemptible usage. Each part is the allocation of one gang member.
func (gu *Guarantees) WhyForbidden(t *state.Task, parts []work.Part) work.Reason {
	if !gu.quota.AnyGuarantee() || len(gu.Cluster.Hosts) == 0 || !t.NonPreemptible() || t.IsParked() {
		return work.Reason{}
	}
	// The latency reserve is the capacity that t must leave for latency-sensitive tasks.
	reason := gu.NonPreemptibleUsage().WhyCannotAdd(t.Tenant(), parts, t.MilliReservedForInference())
	if reason == "" {
		return work.Reason{}
	}
	return work.WaitGuarantee.Reasonf("it cannot be preempted, so it may use only its %s's guaranteed quota (%g GPUs) and "+
		"GPUs that are guaranteed to no one; %s",
		gu.quota.PartyWord(t.Tenant()), state.MilliToGPUs(gu.quota.Guarantee(t.Tenant())), reason)
}

// WhyForbiddenBySize is WhyForbidden for a task that has no placement yet, using only its size. It skips the check if
// the tenant has a booking, since the task may fit there.
func (gu *Guarantees) WhyForbiddenBySize(t *state.Task) work.Reason {
	if !gu.quota.AnyGuarantee() || !t.NonPreemptible() ||
		slices.ContainsFunc(gu.bookings.All(), func(b *calendar.Entry) bool { return b.Tenant == t.Tenant() }) {
		return work.Reason{}
	}
	// This part has only a size, in thousandths of a GPU, and names no GPUs.
	return gu.WhyForbidden(t, []work.Part{{QuotaOnlyMilli: gu.MinMilli(t)}})
}

// NonPreemptibleUsage returns the GPUs that bookings and non-preemptible leases hold.
func (gu *Guarantees) NonPreemptibleUsage() *quota.NonPreemptibleUsage {
	if gu.cached == nil || gu.cachedAt != gu.FactsApplied {
		gu.cached = gu.UsageWithout(nil)
		gu.cachedAt = gu.FactsApplied
	}
	return gu.cached
}

// UsageWithout is NonPreemptibleUsage as it would be without a booking.
func (gu *Guarantees) UsageWithout(except *calendar.Entry) *quota.NonPreemptibleUsage {
	usage := gu.quota.NewNonPreemptibleUsage()
	for _, b := range gu.bookings.All() {
		if b == except || b.All { // No guarantee holds during maintenance, and all do before and after it.
			continue
		}
		for _, part := range gu.WholeParts(gu.bookings.GPUs(b)) {
			usage.Add(b.Tenant, part)
		}
	}
	for _, l := range gu.Leases.ByKey { // map order is irrelevant: since leases do not overlap
		if !l.OwningTask.NonPreemptible() {
			continue
		}
		for _, p := range l.Parts {
			if p.Phase != state.PhaseFreed && gu.HostAt(p.Host).Up {
				part := p.Part
				if !l.Claim.Ended {
					part.Slices = slices.Concat(p.Slices, p.ParkedSlices)
				}
				usage.Add(l.Tenant(), part)
			}
		}
	}
	return usage
}

// WholeParts returns one whole-GPU allocation for each of gpus.
func (gu *Guarantees) WholeParts(gpus []int) (parts []work.Part) {
	for _, n := range gpus {
		parts = append(parts, work.Part{Host: gu.GPUAt(n).Host, Slices: []work.Slice{{GPU: n, Mode: gpu.ModeWhole, Milli: 1000}}})
	}
	return parts
}
