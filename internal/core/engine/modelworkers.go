package engine

import (
	"slices"
	"sort"
	"time"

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
func (pl *placer) reclaim(p *pool, idle func(*Task, work.TaskID) bool) (work.TaskID, []work.TaskID) {
	if p.Floor == nil || p.workerMilli == 0 {
		return 0, nil
	}
	var heads []*Task
	// This also runs during a scheduling pass, and a queue has only one Walk.
	for subQueue := range p.queue.AllSubQueues() { // map order is irrelevant: sorted below
		heads = append(heads, pl.tasks[subQueue.First().ID])
	}
	sort.Slice(heads, func(i, j int) bool { return pl.pools.ranksBefore(heads[i], heads[j]) })
	heads = heads[:min(len(heads), maxReclaimSearches)]
	for _, r := range slices.Backward(p.backfillReservations()) { // These tasks are first, whatever their ranks.
		heads = slices.Insert(without(heads, pl.tasks[r.Task]), 0, pl.tasks[r.Task])
	}
	for _, t := range heads {
		if workers := pl.workersInTheWay(t, idle); len(workers) > 0 {
			return t.ID, workers
		}
	}
	return 0, nil
}

func (pl *placer) workersInTheWay(t *Task, idle func(*Task, work.TaskID) bool) []work.TaskID {
	p, own := t.pool, t.Reservation()
	if t.IsModelWorker() || !t.IsQueued() || own != nil && own.preempts() || pl.whyBlocked(t).Code != "" || pl.blockedByLatencyReserve(t) {
		return nil
	}
	defer pl.suspendOwnReservation(t)()
	defer pl.hideForbidden(t)()
	kept := pl.keptFrom(t, p)
	plan, ok := pl.fitWithout(t, func(l *Lease) bool {
		if pl.borrowsFrom(l, t) { // It is preempted once the workers have left.
			return pl.now >= l.task.Backfill.Until
		}
		return pl.reclaimable(l) || l.task.IsModelWorker() && idle(t, l.Task) && !slices.Contains(p.Floor.PinnedWorkers, l.Task) &&
			anyGPU(l.heldParts(), func(g int) bool { return !slices.Contains(kept, g) })
	})
	if !ok || pl.whyPlacementForbidden(t, plan.Parts).Code != "" {
		return nil
	}
	return tasksOf(plan.Victims)
}

// fitWithout finds where a task would fit once closing leases and the fewest others have left.
func (pl *placer) fitWithout(t *Task, mayLeave func(*Lease) bool) (recall.Plan, bool) {
	return recall.Find(pl.cluster, recall.SearchParams{Query: pl.query(t), CandidateFor: func(o work.Owner) (recall.Candidate, bool) {
		l := pl.leaseOf(o)
		if l == nil {
			return recall.Candidate{}, false
		}
		c := recall.Candidate{Parts: l.heldParts()}
		if releasing, _ := l.releasing(); releasing {
			return c, true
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
	return l.task.IsModelWorker() && pl.pools.hasFloor(l.task.pool) && !pl.onFloor(l.task.pool, l.heldParts())
}

// gathersGPUs reports whether free GPUs must stay free for a task that also waits for model workers to leave.
func (pl *placer) gathersGPUs(p *pool) bool {
	task, _ := pl.reclaim(p, func(*Task, work.TaskID) bool { return true })
	return task != 0
}

// Reclaim returns a queued task of a pool that would start if model workers left, and the tasks that it waits for: those
// workers, and tasks that are ending anyway. idle lists the workers that have no requests.
func (e *Engine) Reclaim(pool string, idle []work.TaskID) (task work.TaskID, workers []work.TaskID) {
	p := e.pools.byName[pool]
	if p == nil {
		return 0, nil
	}
	// A search that failed is repeated only after a change, or after searchInterval.
	state := [3]uint64{e.factsApplied, uint64(len(idle)), uint64(e.now) / uint64(searchInterval)}
	if state != p.failedReclaim {
		idleFor := func(t *Task, id work.TaskID) bool {
			return slices.Contains(idle, id) && (!p.Floor.InUse || !e.placer.awaitsQuiet(t) || slices.Contains(p.Floor.EmptyWorkers, id))
		}
		if task, workers = e.placer.reclaim(p, idleFor); task == 0 {
			p.failedReclaim = state
		}
	}
	return task, workers
}

// trialWorker returns a model worker that has not been submitted, for searches. Its pool is nil if there is none.
func (e *Engine) trialWorker(pool string, r work.Request) *Task {
	s := &work.Spec{Tenant: work.ModelsTenant, Request: r, Class: work.Inference}
	s.Labels = map[string]string{work.WorkerLabel: "any"}
	return &Task{Spec: s, State: work.Queued, pool: e.pools.byName[pool]}
}

// HasSpareGPUs reports whether a model worker would start at once, on GPUs that no queued task is about to use.
func (e *Engine) HasSpareGPUs(pool string, r work.Request) bool {
	t := e.trialWorker(pool, r)
	if t.pool == nil || e.placer.whyOverLimit(t).Code != "" {
		return false
	}
	parts := e.placer.find(t, e.placer.query(t))
	return parts != nil && e.placer.whyPlacementForbidden(t, parts).Code == "" && !e.placer.gathersGPUs(t.pool)
}

// GPUsInSight reports false if a queued model worker waits for tasks that it cannot preempt, and that are not known to
// end within the time for which a request waits by default.
func (e *Engine) GPUsInSight(worker work.TaskID) bool {
	t := e.tasks[worker]
	return t == nil || !t.IsQueued() || t.Spec.Request.NeedsNoGPU() || e.inSight(t)
}

func (e *Engine) inSight(t *Task) bool {
	p, own := t.pool, t.Reservation()
	if own != nil && own.preempts() || e.pools.withinGuarantee(t) || !e.pools.hasFloor(p) || !e.cluster.Feasible(p.Name, p.requestOf(t), true /* onlyUsable */) {
		return true
	}
	return e.workerFitsWithout(t, func(l *Lease) bool { return l.task.IsModelWorker() || e.leavesForModels(l) })
}

// TasksWillMakeRoom is GPUsInSight for a worker to which no other model worker will give way.
func (e *Engine) TasksWillMakeRoom(worker work.TaskID) bool {
	t := e.tasks[worker]
	if t == nil || !t.IsQueued() || t.Spec.Request.NeedsNoGPU() {
		return true
	}
	if own := t.Reservation(); own != nil && own.preempts() {
		return true
	}
	isGuaranteed := e.pools.withinGuarantee(t)
	return e.workerFitsWithout(t, func(l *Lease) bool { return !l.task.IsModelWorker() && (isGuaranteed || e.leavesForModels(l)) })
}

func (e *Engine) workerFitsWithout(t *Task, leaves func(*Lease) bool) bool {
	defer e.reinstateReservations(t.pool, e.suspendReservations(t.pool.Reservations))
	defer e.placer.hideForbidden(t)()
	_, ok := e.placer.fitWithout(t, leaves)
	return ok
}

// leavesForModels reports whether a lease can be preempted for a model worker, or ends while a request still waits.
func (e *Engine) leavesForModels(l *Lease) bool {
	const patience = 5 * time.Minute
	left := e.predictor.timeLeft(l.task)
	endsSoon := e.latestReleaseTime(l.task) < e.now.Add(patience) || left.HasEvidence() && left.P90 < patience
	return l.task.Loan == floorLoan || e.borrows(l) || endsSoon
}

// Leftover returns the request for a pool's next model worker. If no whole GPU is in sight for the first, that is the
// largest part of a GPU that other tasks leave, provided that it has minMiB of memory.
func (e *Engine) Leftover(pool string, whole work.Request, minMiB int64) work.Request {
	t := e.trialWorker(pool, whole)
	if whole.IsFractional() && whole.Profile == "" && !e.cluster.Feasible(pool, whole, true /* onlyUsable */) &&
		slices.ContainsFunc(e.cluster.GPUs, func(g *placement.GPU) bool { return e.ForeignMiB(g.Number) > 0 }) {
		return whole.WholeGPUs() // A GPU cannot be sliced under another program.
	}
	if t.pool == nil || whole.GPUs != 1 || len(whole.Indexes) > 0 || minMiB == 0 ||
		t.pool.workerMilli > 0 || !t.pool.slicesGPUsFor(work.ModelsTenant) || e.inSight(t) {
		return whole
	}
	if e.placer.restBesideOwner(t) != nil { // The worker gets that at first, and the whole GPU later.
		return whole
	}
	part := whole
	for part.GPUs, part.GPUMemMiB = 0, 512<<10; part.GPUMemMiB >= minMiB; part.GPUMemMiB -= 1 << 10 {
		if e.HasSpareGPUs(pool, part) {
			return part
		}
	}
	return whole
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
	return t.IsQueued() && e.pools.aboveFloor(t)
}

// DescribeOversized says what happens to a task that cannot fit beside the models' floor, or returns "" for any other.
func (e *Engine) DescribeOversized(t *Task) string { return e.placer.describeOversized(t) }

// Reclaimable reports whether a GPU is held only by model workers above the floor.
func (e *Engine) Reclaimable(gpu int) bool {
	held := e.gpuAt(gpu).Allocations
	return len(held) > 0 && !slices.ContainsFunc(held, func(a placement.Allocation) bool {
		l := e.leaseOf(a.Owner)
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
