package explain

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// NextGPU is the outlook of a task for one whole GPU, at normal priority, if a tenant submitted it now.
type NextGPU struct {
	Available  int           // GPUs on which it could start at once, unless it is blocked
	Blocked    work.Reason   // the quota limit that it would exceed; the fields below are then unset
	Guaranteed bool          // it is within the guaranteed quota, so it may preempt borrowers
	Ahead      int           // queued tasks that would rank before it
	Start      StartEstimate // if it had to wait for running tasks to end; without Late
}

// AheadOfNewTask counts the queued tasks that would rank before a new one. It mirrors PoolStore.Rank.
func AheadOfNewTask(ps *state.PoolStore, p *state.Pool, tenant string, guaranteed bool) (ahead int) {
	// One more active tenant lowers the others' fair shares, so all are ranked in a copy of the pool.
	joined := *p
	joined.Shares = p.Shares.WithQueued(tenant)
	predicted := ps.Predictor.Forecast.Predict(state.ForecastJob(&work.Spec{Tenant: tenant, Request: work.Request{GPUs: 1}}, 0))
	key := queue.SortKey(queue.Job{Since: ps.Now, Priority: work.Normal, RunTime: predicted.RankedLength()}, p.WeightOfPriority())
	order := NewExpectedOrder(ps, &joined)
	for _, rank := range order.all() {
		started := order.startedMilli[tenant]
		class, headStart := ps.Standing(&joined, tenant, started)
		own := queue.Rank{Class: class, SortKey: key - headStart + 1}
		if guaranteed && started+1000 <= max(ps.Quota.Headroom(tenant), 1000) {
			own.Class = queue.Guaranteed
			if ps.Quota.Headroom(tenant) < 1000 {
				own = ps.RankRoundedUp(&joined, tenant, queue.Item{SortKey: key + 1})
			}
		}
		if own.Before(rank) {
			break
		}
		ahead++
	}
	return ahead
}

// StartOfNewTask simulates the queue with one more task. Its run time is unknown, so it backfills only an open
// reservation.
func (es *Estimator) StartOfNewTask(t *state.Task, position int) StartEstimate {
	p, tenant := t.Pool, t.Tenant()
	sim, _ := es.simulations(p)
	latest := make([]latestStart, len(sim.groups))
	for i, group := range sim.groups {
		if r := group.reservation; r != nil && es.StaysOpen(r) && es.MayPass(t, es.Tasks[r.Task]) {
			latest[i].asBackfill = r.OpenUntil - 1
		}
		latest[i].beforeBooking = state.Never
		if b := group.booking; b != nil && b.Tenant != tenant {
			latest[i].beforeBooking = b.From.Add(-filter.DistantBooking)
		}
	}
	task := queuedTask{
		task:            t,
		subQueueRequest: &subQueueRequest{milli: 1000, models: es.Cluster.CandidateModels(p.Name, t.Request())},
		latestOn:        func(group int) latestStart { return latest[group] },
	}
	sim.queue = slices.Insert(sim.queue, position, task)
	sim.run(true)
	return sim.estimateOf(sim.queue[position], es.latestStarts(p, sim.queue))
}
