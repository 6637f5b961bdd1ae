package quota

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Charge is the capacity that a tenant makes unavailable to others, or a task's addition to it, in thousandths of
// GPUs. Limits, guarantees and fair share all use it. The GPUs are counted in three ways, because availability
// depends on the competing request.
type Charge struct {
	Closed  int // unavailable to any request: its slices, and all of a GPU that it shares without MIG in an untrusted pool
	Claimed int // unavailable to non-preemptible work: Closed, plus the GPUs that its parked tasks have lent
	Touched int // unavailable as whole GPUs: every GPU of which it holds or claims any part

	CPU, Memory int // its CPU and memory, converted to GPUs at the hosts' ratio
}

// holding is a tenant's allocations in one pool.
type holding struct {
	resources
	gpus         map[int]gpuUse
	shared, lent int // the remainders of the GPUs on which it has a share, and of the others on which it has a claim
}

// gpuUse is a tenant's allocations on one GPU. A claim is a parked task's right to return, or a booking.
type gpuUse struct{ milli, shares, claims int }

// add counts a slice (sign 1) or removes it (sign -1). A slice without a size is a claim on the whole GPU.
func (h *holding) add(s work.Slice, sign int) {
	use := h.gpus[s.GPU]
	h.countRest(use, -1)
	use.milli += sign * s.Milli
	if s.Mode == gpu.ModeShared {
		use.shares += sign
	} else if s.Milli == 0 {
		use.claims += sign
	}
	h.countRest(use, 1)
	if use == (gpuUse{}) {
		delete(h.gpus, s.GPU)
	} else {
		h.gpus[s.GPU] = use
	}
}

func (h *holding) countRest(use gpuUse, sign int) {
	if rest := sign * max(1000-use.milli, 0); use.shares > 0 {
		h.shared += rest
	} else if use.claims > 0 {
		h.lent += rest
	}
}

// Charged returns a tenant's charge over all pools.
func (q *Ledger) Charged(tenant string) (sum Charge) {
	u := q.usage[tenant]
	if u == nil {
		return sum
	}
	for pool, h := range u.pools { // order: sums of whole numbers
		cpu, memory := q.cluster.InGPUs(pool, h.cpu, h.mem)
		sum.Closed += int(h.milli)
		if h.shared > 0 && !q.cluster.Trusted(pool) {
			sum.Closed += h.shared
		}
		sum.Claimed += h.lent
		sum.Touched += 1000 * len(h.gpus)
		sum.CPU += cpu
		sum.Memory += memory
	}
	sum.Claimed += sum.Closed
	return sum
}

// Demand returns the minimum charge for a task's resources in a pool.
func (q *Ledger) Demand(pool string, need Usage) Charge {
	cpu, memory := q.cluster.InGPUs(pool, need.CPUMilli, need.MemMiB)
	return Charge{Closed: need.Milli, CPU: cpu, Memory: memory}
}

// WithinGuarantee reports whether a tenant stays within its guaranteed quota after adding need. Only the resources
// in need are checked.
func (q *Ledger) WithinGuarantee(tenant, pool string, need Usage) bool {
	has := q.Charged(tenant)
	more := q.Demand(pool, need)
	most := q.Guarantee(tenant)
	return more.Closed > 0 && has.Closed+more.Closed <= most && !exceeds(has.CPU, more.CPU, most) && !exceeds(has.Memory, more.Memory, most)
}

// MayLose reports whether a tenant stays above its guaranteed quota until the last of these victims leaves, so
// that two tenants never preempt each other in turn. kept selects the measure of the charge that the preemptor
// competes for. The last victim may take the tenant below its guarantee only if overdraw is set.
func (q *Ledger) MayLose(tenant string, victims [][]work.Part, kept func(has Charge, slack int) int, overdraw bool) bool {
	guarantee := q.Guarantee(tenant)
	excess := func() int {
		return max(q.Usage(tenant).Milli, kept(q.Charged(tenant), roundUp(guarantee)-guarantee)) - guarantee
	}
	defer q.Suppose(tenant, slices.Concat(victims...), -1)()
	return (overdraw || excess() >= 0) && slices.ContainsFunc(victims, func(last []work.Part) bool {
		defer q.Suppose(tenant, last, 1)()
		return excess() > 0
	})
}

// Suppose temporarily adds parts to a tenant's usage (sign 1) or removes them (sign -1), until undo is called.
func (q *Ledger) Suppose(tenant string, parts []work.Part, sign int) (undo func()) {
	for _, p := range parts {
		if q.cluster.Hosts[p.Host].Up {
			q.Charge(tenant, p, sign)
		}
	}
	return func() { q.Suppose(tenant, parts, -sign) }
}

// roundUp rounds a quota up to whole GPUs, because even the smallest share closes one.
func roundUp(milli int) int { return (milli + 999) / 1000 * 1000 }
