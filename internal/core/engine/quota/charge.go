package quota

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Charge is the capacity that a tenant makes unavailable to others, or a task's addition to it, in thousandths of
// GPUs. Limits, guarantees and fair share all use it. The GPUs are counted in three ways, because availability
// depends on the competing request.
//
// For example, a tenant has a MIG instance of 429 on one GPU, and a parked task that has lent a second GPU. Then
// BlockedMilli is 429, BlockedOrLentMilli is 1429, and WholeGPUMilli is 2000.
//
// A parked task is suspended, and lends its GPUs until it resumes. A pool is trusted if different tenants may share a
// GPU without MIG.
type Charge struct {
	BlockedMilli       int // unavailable to any request: its slices, and all of a GPU that it shares without MIG in an untrusted pool
	BlockedOrLentMilli int // unavailable to non-preemptible work: BlockedMilli, plus the GPUs that its parked tasks have lent
	WholeGPUMilli      int // unavailable as whole GPUs: every GPU of which it holds or claims any part

	// CPU and memory are converted to GPUs at the hosts' ratio. With 16 cores per GPU, 8 cores count as 500.
	CPUAsGPUMilli, MemoryAsGPUMilli int
}

// holding is a tenant's allocations in one pool.
type holding struct {
	resources
	gpus map[int]gpuUse

	// A remainder is the part of a GPU that the tenant does not hold, in thousandths: a share of 300 leaves 700.
	sharedRemainder  int // summed over the GPUs where it has a non-MIG share
	claimedRemainder int // summed over the other GPUs where it has a claim
}

// gpuUse is a tenant's allocations on one GPU: their total size, and the number of non-MIG shares and of claims. A
// claim is a booking (an advance reservation), or a parked task's right to get the GPU back.
type gpuUse struct{ milli, shares, claims int }

// add counts a slice (sign 1) or removes it (sign -1). A slice without a size is a claim on the whole GPU.
func (h *holding) add(s work.Slice, sign int) {
	use := h.gpus[s.GPU]
	h.countRemainder(use, -1) // The GPU's old remainder is replaced by its new one.
	use.milli += sign * s.Milli
	if s.IsShared() {
		use.shares += sign
	} else if s.Milli == 0 {
		use.claims += sign
	}
	h.countRemainder(use, 1)
	if use == (gpuUse{}) {
		delete(h.gpus, s.GPU)
	} else {
		h.gpus[s.GPU] = use
	}
}

// countRemainder adds one GPU's remainder to the matching sum (sign 1), or removes it (sign -1).
func (h *holding) countRemainder(use gpuUse, sign int) {
	if rest := sign * max(1000-use.milli, 0); use.shares > 0 {
		h.sharedRemainder += rest
	} else if use.claims > 0 {
		h.claimedRemainder += rest
	}
}

// Charged returns a tenant's charge over all pools.
func (q *Ledger) Charged(tenant string) (sum Charge) {
	u := q.usage[tenant]
	if u == nil {
		return sum
	}
	for pool, h := range u.pools { // map order is irrelevant: sums of whole numbers
		cpu, memory := q.cluster.GPUEquivalent(pool, h.cpu, h.mem)
		sum.BlockedMilli += int(h.milli)
		if h.sharedRemainder > 0 && !q.cluster.AllowsCrossTenantSharing(pool) {
			sum.BlockedMilli += h.sharedRemainder
		}
		sum.BlockedOrLentMilli += h.claimedRemainder
		sum.WholeGPUMilli += 1000 * len(h.gpus)
		sum.CPUAsGPUMilli += cpu
		sum.MemoryAsGPUMilli += memory
	}
	sum.BlockedOrLentMilli += sum.BlockedMilli
	return sum
}

// Demand returns the minimum charge for a task's resources in a pool.
func (q *Ledger) Demand(pool string, need Usage) Charge {
	cpu, memory := q.cluster.GPUEquivalent(pool, need.CPUMilli, need.MemMiB)
	return Charge{BlockedMilli: need.Milli, CPUAsGPUMilli: cpu, MemoryAsGPUMilli: memory}
}

// WithinGuarantee reports whether a tenant stays within what it may claim after adding need. Only the resources in need
// are checked. taskMilli is the width of the task that asks, since need may include other tasks.
func (q *Ledger) WithinGuarantee(tenant, pool string, taskMilli int, need Usage) bool {
	return q.within(q.ClaimableBy(tenant, taskMilli), tenant, pool, need)
}

// NeedsRoundingUp reports whether adding need takes a tenant beyond its Guarantee.
func (q *Ledger) NeedsRoundingUp(tenant, pool string, need Usage) bool {
	return !q.within(q.Guarantee(tenant), tenant, pool, need)
}

func (q *Ledger) within(guarantee int, tenant, pool string, need Usage) bool {
	current := q.Charged(q.PartyOf(tenant))
	added := q.Demand(pool, need)
	return added.BlockedMilli > 0 && current.BlockedMilli+added.BlockedMilli <= Allowance(guarantee) &&
		!exceeds(current.CPUAsGPUMilli, added.CPUAsGPUMilli, guarantee) &&
		!exceeds(current.MemoryAsGPUMilli, added.MemoryAsGPUMilli, guarantee)
}

// MayPreempt reports whether a party's guaranteed quota allows preempting all of these victims, each given as its
// allocations. The tenant must still be above its guarantee before the last victim goes, so that two tenants never
// preempt each other in a loop. It may end up below its guarantee only if allowBelow is set.
//
// For example, a tenant with a guarantee of 3 GPUs runs two tasks of 2 GPUs each. Preempting one leaves it with 2 GPUs,
// which needs allowBelow. Preempting both is never allowed.
//
// measure returns the part of the charge that the preemptor competes for. Its argument slack is the distance from the
// guarantee up to a whole number of GPUs, such as 500 for a guarantee of 1500. The caller passes the guarantee that
// holds against its preemptor (Protected).
func (q *Ledger) MayPreempt(tenant string, guarantee int, victims [][]work.Part, measure func(charge Charge, slack int) int, allowBelow bool) bool {
	// excess is how far the tenant is above its guarantee at the time of the call.
	excess := func() int {
		return max(q.Usage(tenant).Milli, measure(q.Charged(tenant), roundUp(guarantee)-guarantee)) - guarantee
	}

	// Subtract all victims from the tenant's usage. Then look for one that, if added back, lifts the tenant above its
	// guarantee: it can be preempted last. Each ChargeWithUndo takes effect at once, and only its undo is deferred.
	defer q.ChargeWithUndo(tenant, slices.Concat(victims...), -1)()
	if !allowBelow && excess() < 0 {
		return false
	}
	return slices.ContainsFunc(victims, func(last []work.Part) bool {
		defer q.ChargeWithUndo(tenant, last, 1)()
		return excess() > Allowance(guarantee)-guarantee
	})
}

// ChargeWithUndo temporarily adds parts to a tenant's usage (sign 1) or removes them (sign -1), until undo is called.
// A part is one gang member's allocation. Parts on hosts that are down are skipped.
func (q *Ledger) ChargeWithUndo(tenant string, parts []work.Part, sign int) (undo func()) {
	for _, p := range parts {
		if q.cluster.Hosts[p.Host].Up {
			q.Charge(tenant, p, sign)
		}
	}
	return func() { q.ChargeWithUndo(tenant, parts, -sign) }
}

// roundUp rounds a quota up to whole GPUs, because even the smallest share makes a whole GPU unavailable to other
// tenants.
func roundUp(milli int) int { return (milli + 999) / 1000 * 1000 }
