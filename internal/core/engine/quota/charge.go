package quota

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Charge is what a tenant keeps from others, or what a task would add to that, in thousandths of GPUs. Limits,
// guarantees and fair share all use it. How many GPUs are kept depends on who asks for them.
type Charge struct {
	Closed  int // kept from everyone: its slices, and all of a GPU that it shares without MIG in an untrusted pool
	Claimed int // kept from work that cannot be preempted: also the GPUs that its parked tasks have lent
	Touched int // kept from work that needs a whole GPU: every GPU of which it holds or claims any part

	CPU, Memory int // the GPUs whose share of the hosts it holds
}

// holding is what a tenant holds in one pool.
type holding struct {
	resources
	gpus         map[int]gpuUse
	shared, lent int // the parts that it does not hold of the GPUs on which it has a share, or else a claim
}

// gpuUse is what one tenant has on one GPU.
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

// Demand is the least charge of what a task needs in a pool.
func (q *Ledger) Demand(pool string, need Usage) Charge {
	cpu, memory := q.cluster.InGPUs(pool, need.CPUMilli, need.MemMiB)
	return Charge{Closed: need.Milli, CPU: cpu, Memory: memory}
}

// WithinGuarantee reports whether a tenant's guaranteed quota covers need more, in each resource that is needed.
func (q *Ledger) WithinGuarantee(tenant, pool string, need Usage) bool {
	has, more, most := q.Charged(tenant), q.Demand(pool, need), q.Guarantee(tenant)
	return more.Closed > 0 && has.Closed+more.Closed <= most && !exceeds(has.CPU, more.CPU, most) && !exceeds(has.Memory, more.Memory, most)
}

// MayLose reports whether a tenant is above its guaranteed quota until the last of these victims leaves, so that two
// tenants never preempt each other in turn. kept picks from its charge what the preemptor competes for. Only with
// overdraw may the last victim take it below its guarantee.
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

// Suppose adds parts to a tenant's usage (sign 1) or removes them (sign -1), until undo is called.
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
