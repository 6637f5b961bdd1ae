package engine

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// NextGPU estimates when a tenant would get one more GPU of a pool. It costs as much as EstimateStarts.
func (e *Engine) NextGPU(poolName, tenant string) (next NextGPU) {
	p := e.pools.ByName[poolName]
	if p == nil {
		return next
	}
	plain := e.plainTask(p, tenant)
	e.admission.AddDefaults(plain.Spec, false /* statesTimeLimit */)
	next.Available, next.Kinds = e.availableTo(plain), plain.Spec.Request.Models
	if e.quota.Tenant(tenant) != nil {
		if next.Blocked = e.placer.WhyBlocked(plain); next.Blocked.Code != "" {
			return next
		}
		next.Guaranteed = e.pools.WithinGuarantee(plain)
	}
	if next.Available == 0 {
		if limit := e.explainer.LongestLimitToStart(plain); limit > 0 {
			next.EndsBy = e.env.Now.Add(limit)
		}
	}
	next.Ahead = explain.AheadOfNewTask(e.pools, plain)
	if next.Ahead < explain.MaxEstimates {
		next.Start = e.estimator.StartOfNewTask(plain, next.Ahead)
	}
	return next
}

// availableTo counts the GPUs that a plain job may use, and that are empty or would be left by the models.
func (e *Engine) availableTo(plain *Task) (n int) {
	states, excluded := e.GPUStates(), e.placer.ExcludedGPUs(plain, filter.ByLimit)
	defer e.env.LiftOpenReservations(plain)()
	for _, g := range e.env.SuitableGPUs(plain.Pool, plain.Request()) {
		state, _ := states.Of(g.Number)
		isOpen := g.IsUnallocated() && e.env.Cluster.Usable(g.Number) || state == GPUReclaimable
		if isOpen && !slices.Contains(excluded, g.Number) && !e.env.OverLatencyReserve(plain, 1000*(n+1)) {
			n++
		}
	}
	return n
}

// DescribeTasksInTheWay names other tenants' jobs that may still hold a booking's GPUs when it begins, for an operator.
func (e *Engine) DescribeTasksInTheWay(b *work.Booking) string {
	var preempted, staying []work.TaskID
	for _, l := range e.Leases() {
		holdsGPU := state.AnyGPU(l.HeldParts(), func(g int) bool { return slices.Contains(b.GPUs, g) })
		switch t := l.OwningTask; {
		case !holdsGPU || l.Closing || t.Tenant() == b.Tenant || t.IsModelWorker() || e.env.LatestReleaseTime(t) <= b.From:
		case t.Spec.NoPreempt:
			staying = append(staying, t.ID)
		default:
			preempted = append(preempted, t.ID)
		}
	}
	var clauses []string
	all := func(work.TaskID) bool { return true }
	if len(preempted) > 0 {
		clauses = append(clauses, state.TaskList(preempted, all)+" will be preempted if still running when it begins")
	}
	if len(staying) > 0 {
		clauses = append(clauses, state.TaskList(staying, all)+" cannot be preempted, and may run on until gpupool gpus drain")
	}
	return strings.Join(clauses, "; ")
}

// IdleWithoutLimit lists a pool's parked tasks that keep jobs waiting, and whose claims only an idle limit would end.
func (e *Engine) IdleWithoutLimit(pool string) (ids []work.TaskID) {
	for _, t := range e.leases.ParkedTasks() {
		if t.Pool.Name == pool && e.placer.BlocksWithoutEnd(t) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

// ForgottenShells lists a pool's detached shells that hold idle GPUs while tasks are queued, because they could not be parked.
// Only an idle limit would end them.
func (e *Engine) ForgottenShells(pool string) (ids []work.TaskID) {
	if p := e.pools.ByName[pool]; p == nil || p.Queue.Len() == 0 {
		return nil
	}
	for _, l := range e.leases.Sorted() {
		t := l.OwningTask
		if at := t.DetachedDeadline(); t.Pool.Name == pool && t.HasOpenLease() && t.CurrentLease == l && at != 0 && at < e.env.Now &&
			t.IdleDeadline() == 0 && t.IdleAction() != work.IdleStop && !e.idle.CanParkNow(t) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

// Positions gives the queue position of each eligible task of a pool, from 1. It walks the pool's queue.
func (e *Engine) Positions(pool string) map[work.TaskID]int {
	p := e.pools.ByName[pool]
	if p == nil {
		return nil
	}
	out := make(map[work.TaskID]int, p.Queue.Len())
	for t := range explain.NewExpectedOrder(e.pools, p).WithReservations() {
		out[t.ID] = len(out) + 1
	}
	return out
}

// First returns the task at position 1 of a pool's queue, or nil.
func (e *Engine) First(pool string) *Task {
	if p := e.pools.ByName[pool]; p != nil {
		for t := range explain.NewExpectedOrder(e.pools, p).WithReservations() {
			return t
		}
	}
	return nil
}

// DescribeLoneFraction warns that a request for at most half a GPU gets a MIG instance of which only one fits on a GPU,
// and names the largest fraction of which two fit. It returns "" for any other request.
func (e *Engine) DescribeLoneFraction(t *Task) string {
	r := t.Request()
	if r.Milli == 0 || r.Milli > 500 || !t.Pool.CanPartition() {
		return ""
	}
	for _, index := range e.env.Cluster.CandidateModels(t.Pool.Name, r) {
		m := e.env.Cluster.ModelAt(index)
		fits := r.FractionalFits(m)
		if len(fits) == 0 || fits[0].Profile < 0 || m.Profiles[fits[0].Profile].MaxPerGPU > 1 {
			continue
		}
		given := m.Profiles[fits[0].Profile]
		for slices := given.ComputeSlices - 1; slices > 0; slices-- {
			if i := m.Smallest(1000*slices/m.ComputeSlices, r.GPUMemMiB); i >= 0 && m.Profiles[i].MaxPerGPU > 1 {
				return fmt.Sprintf("as a MIG instance on %s it gets %s, of which only one fits on a GPU; two tasks with --gpus %d/%d (%s) would fit",
					m.Label(), given.Name, slices, m.ComputeSlices, m.Profiles[i].Name)
			}
		}
	}
	return ""
}
