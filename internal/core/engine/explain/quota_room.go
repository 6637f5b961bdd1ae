package explain

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// addQuotaRoom estimates when the tasks that wait for their tenant's limit fit under it, if that tenant's tasks run to their
// time limits, in order. That is no start, since other tenants may have the GPUs by then. A team's limit gets no estimate,
// because team mates can fill it.
func (es *Estimator) addQuotaRoom(starts map[work.TaskID]StartEstimate, queue []queuedTask) {
	if !slices.ContainsFunc(queue, func(x queuedTask) bool { return x.blocked }) {
		return
	}
	holdings, clocks := map[string][]holding{}, map[string]work.Time{}
	for _, l := range es.leases.ByKey { // map order is irrelevant: roomAt sorts them, and sums them
		t := l.OwningTask
		holdings[t.Tenant()] = append(holdings[t.Tenant()], holding{state.Demand(t.Request(), l.Milli()), es.ReleaseAtLimit(l)})
	}
	for _, x := range queue {
		t, tenant, quotas := x.task, x.task.Tenant(), es.placer.Quota
		if x.unschedulable && !x.blocked || !quotas.HasOwnLimits(tenant) || quotas.LimitedTeamOf(tenant) != "" {
			continue
		}
		own := holding{state.Demand(t.Request(), x.milli), state.Never}
		at, rest := es.roomAt(t, own, holdings[tenant], max(clocks[tenant], es.Now, x.start))
		if t.SubQueueKey.Array != 0 { // Its array's own limit decides when it and those behind it count.
			at = state.Never
		}
		if end := es.LatestReleaseTime(t); at < state.Never && end < state.Never {
			own.until = at + end - es.Now
		}
		holdings[tenant], clocks[tenant] = append(rest, own), at
		if s := starts[t.ID]; x.blocked && es.Now < at && at < state.Never && !quotas.MayChangeBy(tenant, at) {
			s.QuotaRoom = at
			starts[t.ID] = s
		}
	}
}

// roomAt returns the first time from a given one at which own fits beside the others, and those that are left by then.
func (es *Estimator) roomAt(t *state.Task, own holding, others []holding, at work.Time) (work.Time, []holding) {
	if at == state.Never {
		return at, nil
	}
	slices.SortFunc(others, func(a, b holding) int { return cmp.Compare(b.until, a.until) })
	if !es.placer.Quota.CanHold(t.Tenant(), t.Pool.Name, own.usage) {
		return state.Never, nil
	}
	// Those that end last are kept for as long as own fits beside them. It must wait for the next one.
	total := own.usage
	for i, h := range others {
		if total = total.Plus(h.usage); h.until <= at || !es.placer.Quota.CanHold(t.Tenant(), t.Pool.Name, total) {
			return max(at, h.until), others[:i]
		}
	}
	return at, others
}
