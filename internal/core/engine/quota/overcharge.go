package quota

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A scheduling pass checks the limits of every queued task. So this file looks only at the GPUs that a tenant holds, until
// a caller needs the list of the others. A tenant here may be a team.

// Overcharge says which limits a tenant's charge would exceed with one more task. GPUs that are already charged in full
// remain available to that task. It is valid until the tenant's usage changes.
type Overcharge struct {
	Reason work.Reason // zero if no limit is exceeded

	ledger *Ledger
	tenant string
	kinds  []string // of the exceeded limits; work.AnyModel stands for the limit on all GPUs
}

// Overcharge checks whether adding milli would take a tenant's charge over a limit.
func (q *Ledger) Overcharge(tenant string, milli int) Overcharge {
	over, limits := Overcharge{ledger: q, tenant: tenant}, q.tenants[tenant]
	summary := q.summaryOf(tenant)
	check := func(kind string, limit float64) {
		// If milli is 0, only the current charge is checked, against the limit rounded up to whole GPUs. Without
		// rounding, a tenant with a limit of 0.5 could never have a share that is charged as a whole GPU.
		limitMilli := int(limit * 1000)
		if charged := summary.chargedOn(kind); charged+milli > Allowance(limitMilli) && (milli > 0 || charged > roundUp(limitMilli)) {
			over.kinds = append(over.kinds, kind)
			over.Reason = work.WaitLimit.Reasonf("with this task, %s would keep %g GPUs or more from others, "+
				"and its quota limit is %g; a GPU counts whole if it is shared without MIG, or lent by a parked task",
				holder(tenant), gpus(charged+milli), shown(limit))
		}
	}
	if len(limits.LimitModels) > 0 {
		for _, kind := range slices.Sorted(maps.Keys(limits.LimitModels)) {
			check(kind, limits.LimitModels[kind])
		}
	}
	if limits.LimitGPUs > 0 {
		check(work.AnyModel, limits.LimitGPUs)
	}
	return over
}

// gpuSummary is what limits need to know of the GPUs that a tenant holds. A large one would otherwise be walked for each task.
type gpuSummary struct {
	generation uint64         // of the ledger
	milli      int            // the charge on all GPUs
	byModel    map[string]int // the same, by the key of their model
	whole      []int          // the GPUs that count whole, in no order
}

func (q *Ledger) summaryOf(tenant string) *gpuSummary {
	u := q.usage[tenant]
	if u == nil {
		return &gpuSummary{}
	}
	if u.summary != nil && u.summary.generation == q.generation {
		return u.summary
	}
	sum := &gpuSummary{generation: q.generation, byModel: map[string]int{}}
	for pool, h := range u.pools { // map order is irrelevant: sums of whole numbers, and a set
		isTrusted := q.cluster.AllowsCrossTenantSharing(pool)
		for n, use := range h.gpus { // map order is irrelevant: the same
			if use.countsWhole(isTrusted) {
				sum.whole, use.milli = append(sum.whole, n), 1000
			}
			if g := q.cluster.GPUs[n]; !g.Removed() {
				sum.milli += use.milli
				sum.byModel[g.Model] += use.milli
			}
		}
	}
	u.summary = sum
	return sum
}

// chargedOn is the charge on the GPUs of a kind.
func (sum *gpuSummary) chargedOn(kind string) (milli int) {
	if kind == work.AnyModel {
		return sum.milli
	}
	for key, charged := range sum.byModel { // map order is irrelevant: a sum of whole numbers
		if work.IsKind(kind, key) {
			milli += charged
		}
	}
	return milli
}

func isOfKind(g *placement.GPU, kind string) bool {
	return !g.Removed() && (kind == work.AnyModel || work.IsKind(kind, g.Model))
}

// countsWhole reports whether the tenant may reclaim the GPU, as when its parked task has lent it, or has a share of it that
// keeps other tenants off.
func (use gpuUse) countsWhole(isTrusted bool) bool {
	return use.claims > 0 || use.shares > 0 && !isTrusted
}

func (over Overcharge) forbids(g *placement.GPU) bool {
	q := over.ledger
	return slices.ContainsFunc(over.kinds, func(kind string) bool { return isOfKind(g, kind) }) &&
		!q.useOf(over.tenant, g.Number).countsWhole(q.cluster.AllowsCrossTenantSharing(q.cluster.Hosts[g.Host].Pool))
}

// ForbidsAny reports whether ForbiddenGPUs has any.
func (over Overcharge) ForbidsAny() bool {
	return len(over.kinds) > 0 && slices.ContainsFunc(over.ledger.cluster.GPUs, over.forbids)
}

// ForbiddenGPUs lists the GPUs on which the task would exceed a limit. If there are any, it scans all GPUs.
func (over Overcharge) ForbiddenGPUs() (forbidden []int) {
	if len(over.kinds) == 0 {
		return nil
	}
	for _, g := range over.ledger.cluster.GPUs {
		if over.forbids(g) {
			forbidden = append(forbidden, g.Number)
		}
	}
	return forbidden
}

// MayLeaveRoom is false only if a query fits on none of the GPUs that are not forbidden. It spares most tasks a search.
func (over Overcharge) MayLeaveRoom(query *placement.Query) bool {
	q := over.ledger
	hasAllowedModel := slices.ContainsFunc(q.cluster.CandidateModels(query.Pool, query.Request), func(model int) bool {
		key := q.cluster.ModelAt(model).Key
		return !slices.ContainsFunc(over.kinds, func(kind string) bool { return work.IsKind(kind, key) })
	})
	if hasAllowedModel || query.Request.NeedsNoGPU() || query.Request.QuotaOnlyMilli > 0 {
		return true
	}
	return slices.ContainsFunc(q.summaryOf(over.tenant).whole, func(n int) bool { return q.cluster.MayHaveRoom(n, query) })
}

func (q *Ledger) useOf(tenant string, gpu int) gpuUse {
	if u := q.usage[tenant]; u != nil {
		if h := u.pools[q.cluster.Hosts[q.cluster.GPUs[gpu].Host].Pool]; h != nil {
			return h.gpus[gpu]
		}
	}
	return gpuUse{}
}

// HeldOn is how much of a GPU a tenant holds.
func (q *Ledger) HeldOn(tenant string, gpu int) int { return q.useOf(tenant, gpu).milli }
