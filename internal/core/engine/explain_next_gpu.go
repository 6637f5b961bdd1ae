package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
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

// NextGPU estimates when a tenant would get one more GPU of a pool. It costs as much as EstimateStarts.
func (e *Engine) NextGPU(poolName, tenant string) (next NextGPU) {
	p, oneGPU := e.pools.byName[poolName], quota.Usage{Milli: 1000, Running: 1}
	if p == nil {
		return next
	}
	plain := e.plainTask(p, tenant)
	e.admission.addDefaults(plain.Spec, false /* statesTimeLimit */)
	next.Available = e.availableTo(plain)
	if e.quota.Tenant(tenant) != nil {
		if next.Blocked = e.placer.whyBlocked(plain); next.Blocked.Code != "" {
			return next
		}
		next.Guaranteed = e.quota.Claimable(tenant) > 0 && e.quota.WithinGuarantee(tenant, poolName, 1000, oneGPU)
	}
	next.Ahead = aheadOfNewTask(e.pools, p, tenant, next.Guaranteed)
	if next.Ahead < maxEstimates {
		next.Start = e.estimator.startOfNewTask(plain, next.Ahead)
	}
	return next
}

// availableTo counts the GPUs that a plain job may use, and that are empty or would be left by the models.
func (e *Engine) availableTo(plain *Task) (n int) {
	states, excluded := e.GPUStates(), e.placer.excludedGPUs(plain, byLimit)
	defer e.env.liftOpenReservations(plain)()
	for _, g := range e.env.suitableGPUs(plain.pool, plain.request()) {
		state, _ := states.Of(g.Number)
		isOpen := g.IsUnallocated() && e.env.cluster.Usable(g.Number) || state == GPUReclaimable
		if isOpen && !slices.Contains(excluded, g.Number) && !e.env.overLatencyReserve(plain, 1000*(n+1)) {
			n++
		}
	}
	return n
}

// aheadOfNewTask counts the queued tasks that would rank before a new one. It mirrors poolStore.rank.
func aheadOfNewTask(ps *poolStore, p *pool, tenant string, guaranteed bool) (ahead int) {
	// One more active tenant lowers the others' fair shares, so all are ranked in a copy of the pool.
	joined := *p
	joined.shares = p.shares.WithQueued(tenant)
	predicted := ps.predictor.forecast.Predict(forecastJob(&work.Spec{Tenant: tenant, Request: work.Request{GPUs: 1}}, 0))
	key := queue.SortKey(queue.Job{Since: ps.now, Priority: work.Normal, RunTime: predicted.RankedLength()}, p.priorityWeight())
	order := newExpectedOrder(ps, &joined)
	for _, rank := range order.all() {
		started := order.startedMilli[tenant]
		class, headStart := ps.standing(&joined, tenant, started)
		own := queue.Rank{Class: class, SortKey: key - headStart + 1}
		if guaranteed && started+1000 <= max(ps.quota.Headroom(tenant), 1000) {
			own.Class = queue.Guaranteed
			if ps.quota.Headroom(tenant) < 1000 {
				own = ps.rankRoundedUp(&joined, tenant, queue.Item{SortKey: key + 1})
			}
		}
		if own.Before(rank) {
			break
		}
		ahead++
	}
	return ahead
}

// startOfNewTask simulates the queue with one more task. Its run time is unknown, so it backfills only an open
// reservation.
func (es *estimator) startOfNewTask(t *Task, position int) StartEstimate {
	p, tenant := t.pool, t.Tenant()
	sim, _ := es.simulations(p)
	latest := make([]latestStart, len(sim.groups))
	for i, group := range sim.groups {
		if r := group.reservation; r != nil && es.staysOpen(r) && es.mayPass(t, es.tasks[r.Task]) {
			latest[i].asBackfill = r.OpenUntil - 1
		}
		latest[i].beforeBooking = never
		if b := group.booking; b != nil && b.Tenant != tenant {
			latest[i].beforeBooking = b.From.Add(-distantBooking)
		}
	}
	task := queuedTask{
		task:            t,
		subQueueRequest: &subQueueRequest{milli: 1000, models: es.cluster.CandidateModels(p.Name, t.request())},
		latestOn:        func(group int) latestStart { return latest[group] },
	}
	sim.queue = slices.Insert(sim.queue, position, task)
	sim.run(true)
	return sim.estimateOf(sim.queue[position], es.latestStarts(p, sim.queue))
}
