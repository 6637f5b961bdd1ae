package quota

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Guarantee is the guaranteed quota of a tenant's party, in thousandths of a GPU. If the guarantees of all parties add up to more
// than the cluster has, they are reduced; see reduceGuarantees.
func (q *Ledger) Guarantee(tenant string) int {
	if q.guaranteed == 0 || q.tenants[tenant] == nil {
		return 0
	}
	if q.inForce == nil {
		q.inForce, q.roundedUp = reduceGuarantees(q.tenants, q.guaranteed, q.capacity())
	}
	return q.inForce[q.PartyOf(tenant)]
}

// IsReduced reports whether a tenant's guaranteed quota is less than what was set.
func (q *Ledger) IsReduced(tenant string) bool {
	t := q.tenants[q.PartyOf(tenant)]
	return t != nil && q.Guarantee(tenant) < int(t.GuaranteeGPUs*1000)
}

// Claimable is up to how much a tenant may claim GPUs: its Guarantee, which reduceGuarantees may let it round up. Unlike
// guarantees, these amounts can add up to more than the cluster, so a claim that was rounded up is weaker; see Protected.
func (q *Ledger) Claimable(tenant string) int {
	guarantee := q.Guarantee(tenant) // This brings roundedUp up to date.
	return max(guarantee, q.roundedUp[q.PartyOf(tenant)])
}

// ClaimableBy is Claimable for a task of some width. A tenant that divides a tie may always round up for one task that
// its Guarantee could never cover. Otherwise none of the tied tenants could run a job of the size that it was promised.
func (q *Ledger) ClaimableBy(tenant string, taskMilli int) int {
	if taskMilli > q.Guarantee(tenant) {
		return q.mostClaimable(tenant)
	}
	return q.Claimable(tenant)
}

func (q *Ledger) mostClaimable(tenant string) int {
	if q.IsReduced(tenant) && int(q.tenants[q.PartyOf(tenant)].GuaranteeGPUs*1000)%1000 == 0 { // Only a tie makes a fraction of that.
		return max(roundUp(q.Guarantee(tenant)), q.Claimable(tenant))
	}
	return q.Claimable(tenant)
}

// IsRoundedUp reports whether a tenant may claim more than its Guarantee.
func (q *Ledger) IsRoundedUp(tenant string) bool { return q.Claimable(tenant) > q.Guarantee(tenant) }

// Protected is how much of its usage a holder keeps against a claimant's guaranteed quota. roundedUp says that the claim
// exceeds the claimant's Guarantee. Such a claim leaves the holder all that it could claim back, so that two tenants
// never preempt each other in turn.
func (q *Ledger) Protected(holder, claimant string, roundedUp bool) int {
	switch {
	case roundedUp:
		return roundUp(q.Claimable(holder))
	case q.IsRoundedUp(holder) && q.Charged(q.PartyOf(claimant)).WholeGPUMilli >= q.Guarantee(claimant):
		return q.Claimable(holder) // The holder could claim any further GPU of the claimant back.
	}
	return q.Guarantee(holder)
}

// AnyGuarantee reports whether any tenant has a guaranteed quota.
func (q *Ledger) AnyGuarantee() bool { return q.guaranteed > 0 }

// ClaimableByAll is the sum of Claimable over all parties.
func (q *Ledger) ClaimableByAll() (milli int) {
	for name := range q.parties() { // map order is irrelevant: a sum of whole numbers
		milli += q.Claimable(name)
	}
	return milli
}

// AnyGuaranteeBut reports whether a party other than the named one has a guaranteed quota.
func (q *Ledger) AnyGuaranteeBut(tenant string) bool {
	for name := range q.parties() { // map order is irrelevant: any will do
		if name != tenant && q.Claimable(name) > 0 {
			return true
		}
	}
	return false
}

// capacity is the usable GPUs of all pools, in thousandths of a GPU.
func (q *Ledger) capacity() (sum int) {
	for _, s := range q.pools {
		milli, _, _ := q.cluster.Capacity(s.pool)
		sum += milli
	}
	return sum
}

// InvalidateGuarantees must be called when tenants, pools or hardware change.
func (q *Ledger) InvalidateGuarantees() {
	q.inForce, q.roundedUp = nil, nil
	q.generation++
}

// Headroom is how much more a tenant can take within its guaranteed quota, in thousandths of a GPU. Everything that it
// blocks for other tenants counts as taken. The result is negative if the tenant is borrowing.
func (q *Ledger) Headroom(tenant string) int {
	guarantee, blocked := q.Guarantee(tenant), q.Charged(q.PartyOf(tenant)).BlockedMilli
	if blocked <= Allowance(guarantee) {
		return max(guarantee-blocked, 0)
	}
	return guarantee - blocked
}

// HasHeadroom reports whether a tenant can take milli more within its guaranteed quota.
func (q *Ledger) HasHeadroom(tenant string, milli int) bool {
	return q.Charged(q.PartyOf(tenant)).BlockedMilli+milli <= Allowance(q.Guarantee(tenant))
}

// UnusedGuarantees is how much the tenants together could still claim by their guaranteed quotas.
func (q *Ledger) UnusedGuarantees() (milli int) {
	for name := range q.parties() { // map order is irrelevant: a sum of whole numbers
		milli += max(q.Headroom(name), 0)
	}
	return milli
}

// UnusedGuaranteesOn is how much tenants could still claim on the GPU model with this key, within their limits on it. That
// includes what they hold of other models, because the GPUs that they free there do not serve their next request for this one.
func (q *Ledger) UnusedGuaranteesOn(key string, except ...string) (milli int) {
	for name, t := range q.parties() { // map order is irrelevant: a sum of whole numbers
		if t.GuaranteeGPUs == 0 || slices.Contains(except, name) {
			continue
		}
		claim := q.Headroom(name) + q.Usage(name).Milli - q.HeldOfModel(name, key)
		for kind, limit := range t.LimitModels { // map order is irrelevant: a minimum
			if work.IsKind(kind, key) {
				claim = min(claim, int(limit*1000)-q.HeldOfModel(name, kind))
			}
		}
		milli += max(claim, 0)
	}
	return milli
}

// These index the arrays that have one entry for each resource.
const (
	resourceGPU = iota
	resourceCPU
	resourceMemory
)

// NonPreemptibleUsage tracks the capacity that preemption cannot reclaim: bookings (advance reservations) and the
// allocations of non-preemptible tasks. Guaranteed quotas are enforced by preemption, so this usage must leave enough
// capacity for all of them. In the comments below, a tenant stands for its party, and what it holds is only its
// non-preemptible usage.
//
// All amounts are in thousandths of a GPU. CPU and memory are converted at the hosts' ratio: with 16 cores per GPU,
// 8 cores count as 500.
type NonPreemptibleUsage struct {
	ledger        *Ledger
	held          [3]map[string]int // GPUs, CPU and memory, each by tenant, in the units of Charge
	gpus          map[string]int    // by tenant: the number of GPUs of which it holds any part
	tenantsOn     map[int][]string  // by GPU: the tenants that hold a part of it
	wholeGPUOwner map[int]string    // by GPU: the tenant that holds all of it

	unplaced int // thousandths of a GPU charged to pods whose GPUs are not known
}

// NewNonPreemptibleUsage returns a NonPreemptibleUsage in which no tenant holds anything.
func (q *Ledger) NewNonPreemptibleUsage() *NonPreemptibleUsage {
	return &NonPreemptibleUsage{
		ledger:        q,
		held:          [3]map[string]int{{}, {}, {}},
		gpus:          map[string]int{},
		tenantsOn:     map[int][]string{},
		wholeGPUOwner: map[int]string{},
	}
}

// Add records a booking or a non-preemptible allocation of a tenant. Add bookings first, so that a task running on
// booked GPUs is not counted twice.
func (p *NonPreemptibleUsage) Add(tenant string, part work.Part) {
	tenant = p.ledger.PartyOf(tenant)
	adds, part := p.uncovered(tenant, part)
	for resource, milli := range adds {
		p.held[resource][tenant] += milli
	}
	p.unplaced += part.QuotaOnlyMilli
	for _, s := range part.Slices {
		if !slices.Contains(p.tenantsOn[s.GPU], tenant) {
			p.tenantsOn[s.GPU] = append(p.tenantsOn[s.GPU], tenant)
			p.gpus[tenant]++
		}
		if s.Milli == 1000 {
			p.wholeGPUOwner[s.GPU] = tenant
		}
	}
}

// Covers reports whether a tenant can run non-preemptible work on a GPU without affecting any guarantee. It can if the
// whole GPU is already held by that tenant, or by a tenant that has no guaranteed quota.
func (p *NonPreemptibleUsage) Covers(tenant string, gpu int) bool {
	owner, hasOwner := p.wholeGPUOwner[gpu]
	return hasOwner && (owner == p.ledger.PartyOf(tenant) || p.ledger.Guarantee(owner) == 0)
}

// uncovered returns what an allocation adds to the usage of each resource, and the allocation without the slices that
// are counted already (see Covers).
func (p *NonPreemptibleUsage) uncovered(tenant string, part work.Part) (adds [3]int, _ work.Part) {
	part.Slices = slices.DeleteFunc(slices.Clone(part.Slices), func(s work.Slice) bool { return p.Covers(tenant, s.GPU) })
	adds[resourceGPU] = part.Milli()
	if h := p.ledger.cluster.Hosts[part.Host]; len(h.GPUs) > 0 {
		adds[resourceCPU], adds[resourceMemory] = p.ledger.cluster.GPUEquivalent(h.Pool, part.CPUMilli, part.MemMiB)
	}
	return adds, part
}

// UsesGPU reports whether any part of a GPU is booked or runs non-preemptible work.
func (p *NonPreemptibleUsage) UsesGPU(gpu int) bool { return len(p.tenantsOn[gpu]) > 0 }

// WhyCannotAdd explains why a tenant may not add these allocations to its non-preemptible usage, or returns "". For
// each resource, a tenant may hold its own guaranteed quota plus the capacity that is guaranteed to nobody. unavailable
// is GPU capacity that cannot serve guarantees.
//
// For example, with 8 GPUs, of which 2 are guaranteed to this tenant and 4 to others, the tenant may hold 4.
func (p *NonPreemptibleUsage) WhyCannotAdd(tenant string, parts []work.Part, unavailable int) string {
	tenant = p.ledger.PartyOf(tenant)
	var needs [3]int
	newGPUs := map[int]bool{}
	for _, part := range parts {
		adds, part := p.uncovered(tenant, part)
		for resource, milli := range adds {
			needs[resource] += milli
		}
		for _, s := range part.Slices {
			if !slices.Contains(p.tenantsOn[s.GPU], tenant) {
				newGPUs[s.GPU] = true
			}
		}
	}

	guarantee, capacity := p.ledger.Guarantee(tenant), p.ledger.capacity()
	for resource, label := range []string{resourceGPU: "", resourceCPU: "the CPUs of ", resourceMemory: "the memory of "} {
		held, need := p.held[resource], needs[resource]
		if need == 0 || held[tenant]+need <= Allowance(guarantee) ||
			p.guaranteedToOthers(tenant, nil /* held */, 1 /* unit */) == 0 { // No other tenant has a guarantee.
			continue
		}

		total, nonPreemptible := capacity, 0
		if resource == resourceGPU {
			total -= unavailable
		}
		for _, milli := range held { // map order is irrelevant: a sum of whole numbers
			nonPreemptible += milli
		}
		// owed is the part of their guarantees that other tenants do not hold yet, which must stay reclaimable.
		owed := p.guaranteedToOthers(tenant, held, 1 /* unit */)
		if held[tenant]+need <= Allowance(p.ledger.mostClaimable(tenant)) {
			owed -= p.owedToRoundedUp(tenant, held)
		}
		if nonPreemptible+need > Allowance(max(total-owed, 0)) {
			return fmt.Sprintf("it needs %s%g GPUs, and %g of %g are left for that: "+
				"%g are booked or held by non-preemptible work, and %g more are guaranteed to other tenants",
				label, gpus(need), gpus(max(total-nonPreemptible-owed, 0)), gpus(total), gpus(nonPreemptible), gpus(owed))
		}
	}

	// No more checks are needed if the guarantee covers every GPU that the tenant would hold a part of.
	if len(newGPUs) == 0 || 1000*(p.gpus[tenant]+len(newGPUs)) <= guarantee {
		return ""
	}
	return p.whyTooFewWholeGPUs(tenant, newGPUs, capacity-unavailable)
}

// whyTooFewWholeGPUs repeats the check in whole GPUs, because even a small non-preemptible slice keeps its GPU from
// being reclaimed whole. For example, a tenth of each of 8 GPUs is only 0.8 GPUs, but leaves none of them whole. The
// caller passes the tenant's new GPUs in nonPreemptibleGPUs, and this function adds those that are held already.
func (p *NonPreemptibleUsage) whyTooFewWholeGPUs(tenant string, nonPreemptibleGPUs map[int]bool, total int) string {
	// A GPU that a tenant holds whole already serves its guarantee. A GPU that is held only in slices has no whole
	// owner, so it is credited to the empty name, which is no tenant.
	wholeMilliByTenant := map[string]int{}
	for gpu := range p.tenantsOn { // map order is irrelevant: a set, and sums of whole numbers
		nonPreemptibleGPUs[gpu] = true
		wholeMilliByTenant[p.wholeGPUOwner[gpu]] += 1000
	}

	left := max(total-1000*len(nonPreemptibleGPUs)-p.unplaced, 0)
	owed := p.guaranteedToOthers(tenant, wholeMilliByTenant, 1000 /* unit */)
	if left >= owed {
		return ""
	}
	return fmt.Sprintf("it would leave %g of %g GPUs without bookings or non-preemptible work, and %g whole GPUs are guaranteed to other tenants",
		gpus(left), gpus(total), gpus(owed))
}

// guaranteedToOthers sums the other tenants' guaranteed quotas less what they hold, each rounded down to a multiple of
// unit. For example, a tenant that holds 1000 of its guaranteed 2500 adds 1500 with a unit of 1, and 1000 with a unit
// of 1000 (whole GPUs).
func (p *NonPreemptibleUsage) guaranteedToOthers(except string, held map[string]int, unit int) (sum int) {
	for name := range p.ledger.parties() { // map order is irrelevant: a sum of whole numbers
		if name != except {
			sum += max(p.ledger.Guarantee(name)-held[name], 0) / unit * unit
		}
	}
	return sum
}

// owedToRoundedUp is the part of guaranteedToOthers that consists of the fractions of tenants that round up. They take
// turns on the GPUs that they divide. If each had to leave the others' fractions, none could use such a GPU whole.
func (p *NonPreemptibleUsage) owedToRoundedUp(except string, held map[string]int) (sum int) {
	for name := range p.ledger.parties() { // map order is irrelevant: a sum of whole numbers
		if name != except && p.ledger.mostClaimable(name) > p.ledger.Guarantee(name) {
			sum += max(p.ledger.Guarantee(name)-held[name], 0) % 1000
		}
	}
	return sum
}

// CanGuarantee reports whether the cluster has room for all guaranteed quotas if that of a tenant were milli.
func (q *Ledger) CanGuarantee(tenant string, milli int) bool {
	for name := range q.parties() { // map order is irrelevant: a sum of whole numbers
		if name != tenant {
			milli += q.Guarantee(name)
		}
	}
	return milli <= q.capacity()
}
