package quota

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Guarantee is a tenant's guaranteed quota. If the guarantees of all tenants add up to more than
// the cluster has, all are reduced in proportion.
func (q *Ledger) Guarantee(tenant string) int {
	if q.guaranteed == 0 || q.tenants[tenant] == nil {
		return 0
	}
	if !q.scaled {
		q.scale, q.scaled = min(float64(q.capacity())/float64(q.guaranteed), 1), true
	}
	return int(q.tenants[tenant].GuaranteeGPUs * 1000 * q.scale)
}

// AnyGuarantee reports whether any tenant has a guaranteed quota.
func (q *Ledger) AnyGuarantee() bool { return q.guaranteed > 0 }

// capacity is the usable GPUs of all pools.
func (q *Ledger) capacity() (sum int) {
	for _, s := range q.pools {
		milli, _, _ := q.cluster.Capacity(s.pool)
		sum += milli
	}
	return sum
}

// InvalidateGuarantees must be called when tenants or the capacity of pools change.
func (q *Ledger) InvalidateGuarantees() { q.scaled = false }

// Headroom is how much more a tenant can take within its guaranteed quota. It is negative if the tenant is borrowing.
func (q *Ledger) Headroom(tenant string) int { return q.Guarantee(tenant) - q.Charged(tenant).Closed }

// UnusedGuarantees is how much the tenants together could still claim by their guaranteed quotas.
func (q *Ledger) UnusedGuarantees() (milli int) {
	for name := range q.tenants { // order: a sum of whole numbers
		milli += max(q.Headroom(name), 0)
	}
	return milli
}

// Pins is the capacity that no guarantee can reclaim: bookings, and what non-preemptible tasks hold.
type Pins struct {
	ledger *Ledger
	milli  map[string]int   // by tenant, the largest of each part's GPUs, CPU and memory
	gpus   map[string]int   // by tenant: the GPUs of which it pins any part
	on     map[int][]string // by GPU: the tenants that pin a part of it
	whole  map[int]string   // by GPU: the tenant that pins all of it

	unplaced int // charged to pods whose GPUs are not known
}

// NewPins returns an empty set of pins.
func (q *Ledger) NewPins() *Pins {
	return &Pins{ledger: q, milli: map[string]int{}, gpus: map[string]int{}, on: map[int][]string{}, whole: map[int]string{}}
}

// Add pins a part for a tenant. Add bookings first, so that a task inside one is not counted again.
func (p *Pins) Add(tenant string, part work.Part) {
	milli, part := p.uncovered(tenant, part)
	p.milli[tenant] += milli
	p.unplaced += part.QuotaMilli
	for _, s := range part.Slices {
		if !slices.Contains(p.on[s.GPU], tenant) {
			p.on[s.GPU] = append(p.on[s.GPU], tenant)
			p.gpus[tenant]++
		}
		if s.Milli == 1000 {
			p.whole[s.GPU] = tenant
		}
	}
}

// Covers reports whether a tenant can pin a GPU at no cost to any guarantee: all of it is pinned already, by the tenant
// itself or from the capacity that is guaranteed to no one.
func (p *Pins) Covers(tenant string, gpu int) bool {
	by, pinned := p.whole[gpu]
	return pinned && (by == tenant || p.ledger.Guarantee(by) == 0)
}

// uncovered returns what pinning a part adds, and the part without its covered slices.
func (p *Pins) uncovered(tenant string, part work.Part) (int, work.Part) {
	rest := part
	rest.Slices = slices.DeleteFunc(slices.Clone(part.Slices), func(s work.Slice) bool { return p.Covers(tenant, s.GPU) })
	c := p.ledger.cluster
	if len(c.Hosts[part.Host].GPUs) == 0 {
		return part.Milli(), rest
	}
	cpu, memory := c.InGPUs(c.Hosts[part.Host].Pool, part.CPUMilli, part.MemMiB)
	return max(part.Milli(), cpu, memory) - (part.Milli() - rest.Milli()), rest
}

// Pinned reports whether any part of a GPU is pinned.
func (p *Pins) Pinned(gpu int) bool { return len(p.on[gpu]) > 0 }

// WhyNot explains why a tenant may not pin these parts too, or returns "". It may pin its own guaranteed quota, and
// capacity that is guaranteed to no one. A slice pins little, but keeps its GPU from being reclaimed whole, so whole
// GPUs are counted as well. missing is capacity that cannot serve the guarantees.
func (p *Pins) WhyNot(tenant string, parts []work.Part, missing int) string {
	need, plain, touched, fresh := 0, 0, map[int]bool{}, 0
	for _, part := range parts {
		milli, part := p.uncovered(tenant, part)
		need, plain = need+milli, plain+part.Milli()
		for _, s := range part.Slices {
			if !touched[s.GPU] && !slices.Contains(p.on[s.GPU], tenant) {
				touched[s.GPU] = true
				if !p.Pinned(s.GPU) {
					fresh++
				}
			}
		}
	}
	own, all := p.ledger.Guarantee(tenant), p.ledger.capacity()-missing
	within := p.milli[tenant]+need <= own
	if need == 0 || within && 1000*(p.gpus[tenant]+len(touched)) <= own {
		return ""
	}
	pinned, owed, owedWhole := p.totals(tenant)
	switch left := max(all-pinned-owed, 0); {
	case owed > 0 && !within && need > left:
		needs := fmt.Sprintf("%g GPUs", gpus(need))
		if need > plain {
			needs = "the CPU or memory of " + needs
		}
		return fmt.Sprintf("it needs %s, and %g of %g are left for that: %g are booked or held by non-preemptible work, and %g more are guaranteed to other tenants",
			needs, gpus(left), gpus(all), gpus(pinned), gpus(owed))
	case owedWhole > 0 && len(touched) > 0 && 1000*(len(p.on)+fresh)+p.unplaced+owedWhole > all:
		return fmt.Sprintf("it would leave %g of %g GPUs without bookings or non-preemptible work, and %g whole GPUs are guaranteed to other tenants",
			gpus(max(all-1000*(len(p.on)+fresh)-p.unplaced, 0)), gpus(all), gpus(owedWhole))
	}
	return ""
}

// totals returns what all tenants have pinned, and how much more the others are guaranteed: in all, and as whole GPUs.
func (p *Pins) totals(except string) (pinned, owed, owedWhole int) {
	for _, milli := range p.milli { // order: a sum of whole numbers
		pinned += milli
	}
	whole := map[string]int{}
	for _, name := range p.whole { // order: sums of whole numbers
		whole[name] += 1000
	}
	for name := range p.ledger.tenants { // order: sums of whole numbers
		if guarantee := p.ledger.Guarantee(name); name != except {
			owed += max(guarantee-p.milli[name], 0)
			owedWhole += max(guarantee-whole[name], 0) / 1000 * 1000 // Its slices may be on GPUs that others pin too.
		}
	}
	return pinned, owed, owedWhole
}
