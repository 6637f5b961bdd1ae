package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file answers the model endpoint's questions about the GPUs that it shares with other tasks. The endpoint drains
// the workers whose GPUs are wanted, because preempting them would cut their streams at the end of a grace period.

// maxReclaimSearches bounds the sub-queues that reclaim tries. It runs every second while tasks are queued.
const maxReclaimSearches = 64

// reclaim returns the first queued task of a pool that would start if model workers left, and those workers. A worker
// above the floor has to leave even if it is not idle.
func (pl *placer) reclaim(p *pool, idle func(work.TaskID) bool) (work.TaskID, []work.TaskID) {
	if p.Floor == nil || p.workerMilli == 0 {
		return 0, nil
	}
	var heads []*Task
	for w := p.queue.Walk(pl.pools.rank(p)); len(heads) < maxReclaimSearches; w.SkipSubQueue() {
		_, item, ok := w.Next()
		if !ok {
			break
		}
		heads = append(heads, pl.tasks[item.ID])
	}
	if r := p.backfillReservation(); r != nil { // Its task may no longer be the first of its sub-queue.
		heads = append(heads, pl.tasks[r.Task])
	}
	for _, t := range heads {
		if workers := pl.workersInTheWay(t, idle); len(workers) > 0 {
			return t.ID, workers
		}
	}
	return 0, nil
}

func (pl *placer) workersInTheWay(t *Task, idle func(work.TaskID) bool) []work.TaskID {
	p, own := t.pool, t.reservation()
	if t.Spec.IsModelWorker() || t.State != work.Queued || own != nil && own.preempts() || pl.whyBlocked(t).Code != "" || pl.blockedByLatencyReserve(t) {
		return nil
	}
	if own != nil && own.inForce {
		defer pl.reinstateReservations(p, pl.suspendReservations([]*Reservation{own}))
	}
	defer pl.hideForbidden(t)()
	kept := pl.keptFrom(t, p)
	plan, ok := pl.fitWithoutWorkers(t, func(l *Lease) bool {
		return pl.reclaimable(l) || idle(l.Task) && !slices.Contains(p.Floor.PinnedWorkers, l.Task) &&
			anyGPU(l.heldParts(), func(g int) bool { return !slices.Contains(kept, g) })
	})
	if !ok || pl.whyPlacementForbidden(t, plan.Parts).Code != "" {
		return nil
	}
	return tasksOf(plan.Victims)
}

// fitWithoutWorkers finds where a task would fit once closing leases and the fewest model workers have left.
func (pl *placer) fitWithoutWorkers(t *Task, mayLeave func(*Lease) bool) (recall.Plan, bool) {
	return recall.Find(pl.cluster, recall.SearchParams{Query: pl.query(t), CandidateFor: func(o work.Owner) (recall.Candidate, bool) {
		l := pl.leaseAt(o.Task, o.Epoch)
		if l == nil {
			return recall.Candidate{}, false
		}
		c := recall.Candidate{Parts: l.heldParts()}
		if releasing, _ := l.releasing(); releasing || !l.task.Spec.IsModelWorker() {
			return c, releasing
		}
		c.Cost = 1<<40 - int64(l.Task) // The newest goes first.
		if !pl.reclaimable(l) {
			c.Cost += lastChoicePenalty
		}
		return c, mayLeave(l)
	}})
}

// reclaimable reports whether a lease is that of a model worker above the floor.
func (pl *placer) reclaimable(l *Lease) bool {
	return l.task.Spec.IsModelWorker() && pl.pools.hasFloor(l.task.pool) && !pl.onFloor(l.task.pool, l.heldParts())
}

// gathersGPUs reports whether free GPUs must stay free for a task that also waits for model workers to leave.
func (pl *placer) gathersGPUs(p *pool) bool {
	task, _ := pl.reclaim(p, func(work.TaskID) bool { return true })
	return task != 0
}

// Reclaim returns a queued task of a pool that would start if model workers left, and the tasks that it waits for: those
// workers, and tasks that are ending anyway. idle lists the workers that have no requests.
func (e *Engine) Reclaim(pool string, idle []work.TaskID) (task work.TaskID, workers []work.TaskID) {
	if p := e.pools.byName[pool]; p != nil {
		return e.placer.reclaim(p, func(id work.TaskID) bool { return slices.Contains(idle, id) })
	}
	return 0, nil
}

// HasSpareGPUs reports whether a model worker would start at once, on GPUs that no queued task is about to use.
func (e *Engine) HasSpareGPUs(pool string, r work.Request) bool {
	t := &Task{Spec: &work.Spec{Tenant: work.ModelsTenant, Request: r, Class: work.Inference}, State: work.Queued, pool: e.pools.byName[pool]}
	t.Spec.Labels = map[string]string{work.WorkerLabel: "any"}
	if t.pool == nil || e.placer.whyOverLimit(t).Code != "" {
		return false
	}
	parts := e.placer.find(t, e.placer.query(t))
	return parts != nil && e.placer.whyPlacementForbidden(t, parts).Code == "" && !e.placer.gathersGPUs(t.pool)
}

// Floor returns what the models of a pool need, or nil, and the GPUs that are kept for them.
func (e *Engine) Floor(pool string) (*work.Floor, []int) {
	if p := e.pools.byName[pool]; p != nil {
		return p.Floor, e.placer.floorGPUs(p)
	}
	return nil, nil
}

// AboveFloor reports whether a task is a model worker that has, or waits for, GPUs that any other task may take.
func (e *Engine) AboveFloor(t *Task) bool {
	if t.lease != nil {
		return e.placer.reclaimable(t.lease)
	}
	return t.State == work.Queued && e.pools.aboveFloor(t)
}

// DescribeOversized says what happens to a task that cannot fit beside the models' floor, or returns "" for any other.
func (e *Engine) DescribeOversized(t *Task) string { return e.placer.describeOversized(t) }

// Reclaimable reports whether a GPU is held only by model workers above the floor.
func (e *Engine) Reclaimable(gpu int) bool {
	held := e.cluster.GPUs[gpu].Allocations
	return len(held) > 0 && !slices.ContainsFunc(held, func(a placement.Allocation) bool {
		l := e.leaseAt(a.Owner.Task, a.Owner.Epoch)
		return l == nil || !e.placer.reclaimable(l)
	})
}

// wishes counts a pool's queued model workers that are above the floor.
func (ps *poolStore) wishes(p *pool) (n int) {
	if p.Floor != nil {
		for subQueue := range p.queue.AllSubQueues() { // map order is irrelevant: it only counts
			if ps.aboveFloor(ps.tasks[subQueue.First().ID]) {
				n += subQueue.Len()
			}
		}
	}
	return n
}
