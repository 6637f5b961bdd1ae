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
	EndsBy     work.Time     // none is available, but it would start now with a time limit that ends by then
	Kinds      []string      // the only GPU models that it would get; empty for any
}

// AheadOfNewTask counts the queued tasks that would rank before t if it were submitted now.
func AheadOfNewTask(ps *state.PoolStore, t *state.Task) (ahead int) {
	// One more active tenant lowers the others' fair shares, so all are ranked in a copy of the pool.
	joined := *t.Pool
	joined.Shares = t.Pool.Shares.WithQueued(t.Tenant())

	submitted := *t
	submitted.Pool = &joined
	submitted.EligibleSince = ps.Now
	submitted.Prediction = ps.Predictor.Forecast.Predict(state.ForecastJob(&work.Spec{Tenant: t.Tenant(), Request: work.Request{GPUs: 1}}, 0))
	submitted.SubQueueKey = ps.SubQueueKeyOf(&submitted)
	submitted.Item = queue.Item{ID: t.ID, SortKey: ps.SortKeyOf(&submitted)}

	order := NewExpectedOrder(ps, &joined)
	for _, rank := range order.all() {
		if ps.RankOf(&submitted, order.startedMilli).Before(rank) {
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
		subQueueRequest: &subQueueRequest{milli: es.MinMilli(t), models: es.Cluster.CandidateModels(p.Name, t.Request())},
		latestOn:        func(group int) latestStart { return latest[group] },
	}
	sim.queue = slices.Insert(sim.queue, position, task)
	sim.run(true)
	return sim.estimateOf(sim.queue[position], es.latestStarts(p, sim.queue))
}
