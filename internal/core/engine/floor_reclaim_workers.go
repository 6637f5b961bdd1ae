package engine

import (
	"cmp"
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file finds the model workers whose GPUs queued tasks may have. The endpoint moves their models and then ends
// them, because preempting them would cut their streams at the end of a grace period.

// maxReclaimSearches bounds the sub-queues that reclaim tries. It runs every second while tasks are queued.
const maxReclaimSearches = 64

// reclaimers lists the first task of each sub-queue, in the order in which they get GPUs.
func (pl *placer) reclaimers(p *pool) (heads []*Task) {
	if p.Floor == nil || p.workerMilli == 0 {
		return nil
	}
	// This also runs during a scheduling pass, and a queue has only one Walk.
	for subQueue := range p.queue.AllSubQueues() { // map order is irrelevant: sorted below
		heads = append(heads, pl.tasks[subQueue.First().ID])
	}
	sort.Slice(heads, func(i, j int) bool { return pl.pools.ranksBefore(heads[i], heads[j]) })
	heads = heads[:min(len(heads), maxReclaimSearches)]
	for _, r := range slices.Backward(p.backfillReservations()) { // These tasks are first, whatever their ranks.
		heads = slices.Insert(without(heads, pl.tasks[r.Task]), 0, pl.tasks[r.Task])
	}
	return heads
}

// reclaim returns those of some queued tasks, and of their followers, that would start if model workers left. A worker
// above the floor has to leave even if it is not idle. All are found at once, so that no model moves to a worker that is
// the next to leave.
func (pl *placer) reclaim(tasks []*Task, idle func(*Task, work.TaskID) bool, found []work.Reclaim) []work.Reclaim {
	for i, t := range tasks {
		isListed := slices.ContainsFunc(found, func(r work.Reclaim) bool { return r.Task == t.ID })
		if isListed || pl.fillsArray(t, found) {
			continue
		}
		plan := pl.workersInTheWay(t, idle)
		if len(plan.Victims) == 0 {
			continue
		}
		found = append(found, pl.describeReclaim(t, plan))
		if t.request().IsFractional() { // The others may fit beside it.
			break
		}
		rest := slices.Clone(tasks[i+1:])
		if items := t.pool.queue.SubQueue(t.subQueueKey).Items(); items[len(items)-1].ID != t.ID {
			rest = append(rest, pl.tasks[items[slices.Index(items, t.item)+1].ID])
		}
		return pl.reclaimAfter(t, plan.Parts, rest, found)
	}
	return found
}

// reclaimAfter goes on as if t had started on parts. Only the first task gets idle workers of the floor.
func (pl *placer) reclaimAfter(t *Task, parts []work.Part, rest []*Task, found []work.Reclaim) []work.Reclaim {
	defer pl.suspendOwnReservation(t)()
	defer pl.hideFromPlacement(gpusOf(parts))()
	defer pl.quota.ChargeWithUndo(t.Tenant(), parts, 1)()
	pl.quota.AddUsage(t.Tenant(), quota.Usage{Running: 1})
	defer pl.quota.AddUsage(t.Tenant(), quota.Usage{Running: -1})
	return pl.reclaim(rest, noneIsIdle, found)
}

func noneIsIdle(*Task, work.TaskID) bool { return false }

// fillsArray reports whether the tasks that were found would take t's array to its limit of running tasks.
func (pl *placer) fillsArray(t *Task, found []work.Reclaim) bool {
	a := pl.arrays[t.Array]
	if a == nil || a.limit == 0 {
		return false
	}
	siblings := slices.DeleteFunc(slices.Clone(found), func(r work.Reclaim) bool { return pl.tasks[r.Task].Array != t.Array })
	return len(siblings) >= a.freeSlots()
}

func (pl *placer) describeReclaim(t *Task, plan recall.Plan) work.Reclaim {
	r := work.Reclaim{Task: t.ID, Workers: tasksOf(plan.Victims)}
	r.Spare = !slices.ContainsFunc(plan.Victims, func(v recall.Victim) bool {
		return pl.tasks[v.Task].IsModelWorker() && pl.onFloor(t.pool, v.Parts)
	})
	if pl.pools.withinGuarantee(t) {
		r.By = t.guaranteeDueAt()
	}
	for _, b := range pl.bookings.All() {
		if pl.now < b.To && anyGPU(plan.Parts, func(g int) bool { return slices.Contains(b.GPUs, g) }) {
			r.By = min(cmp.Or(r.By, b.From), b.From)
		}
	}
	return r
}

// guaranteeDueAt is the latest time at which a task within its guaranteed quota preempts.
func (t *Task) guaranteeDueAt() work.Time { return t.QueuedAt.Add(t.pool.MinRuntime) }

// awaitsMoves reports whether a guarantee's only victims are spare workers, and there is time to move their models.
func (pr *preemptor) awaitsMoves(plan recall.Plan) bool {
	t := pr.task
	if !pr.withinGuarantee || pr.now >= t.guaranteeDueAt() || allVictimsAlreadyLeaving(plan) {
		return false
	}
	for _, v := range plan.Victims {
		if v.Action != alreadyLeaving && !pr.placer.reclaimable(pr.leaseOf(v.Owner)) {
			return false
		}
	}
	pr.retryNoLaterThan(t.guaranteeDueAt())
	return len(pr.placer.workersInTheWay(t, noneIsIdle).Victims) > 0
}

// workersInTheWay returns where a task would start if model workers left, or the zero plan.
func (pl *placer) workersInTheWay(t *Task, idle func(*Task, work.TaskID) bool) recall.Plan {
	p, own := t.pool, t.Reservation()
	if t.IsModelWorker() || !t.IsQueued() || own != nil && own.preempts() || pl.whyBlocked(t).Code != "" || pl.blockedByLatencyReserve(t) {
		return recall.Plan{}
	}
	defer pl.suspendOwnReservation(t)()
	defer pl.hideForbidden(t)()
	kept := pl.keptFrom(t, p)
	plan, ok := pl.fitWithout(t, func(l *Lease) bool {
		if pl.borrowsFrom(l, t) { // It is preempted once the workers have left.
			return pl.now >= l.task.Backfill.Until
		}
		if !l.task.IsModelWorker() || pl.reclaimable(l) {
			return pl.reclaimable(l)
		}
		// A leftover worker may never be idle, although its models need only the GPUs that the floor keeps.
		isLeftover := slices.Contains(p.Floor.LeftoverWorkers, l.Task) && anyGPU(l.heldParts(), func(g int) bool { return !slices.Contains(pl.floorGPUs(p), g) })
		return (isLeftover || idle(t, l.Task)) && !slices.Contains(p.Floor.PinnedWorkers, l.Task) &&
			anyGPU(l.heldParts(), func(g int) bool { return !slices.Contains(kept, g) })
	})
	if !ok || pl.whyPlacementForbidden(t, plan.Parts).Code != "" {
		return recall.Plan{}
	}
	return plan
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
		if floor := l.task.pool.Floor; floor != nil && slices.Contains(floor.LeavingWorkers, l.Task) {
			c.Cost -= 1 << 39
		}
		return c, mayLeave(l)
	}})
}

// reclaimable reports whether a lease is that of a model worker above the floor.
func (pl *placer) reclaimable(l *Lease) bool {
	return l.task.IsModelWorker() && pl.pools.hasFloor(l.task.pool) && !l.isReplaced() && !pl.onFloor(l.task.pool, l.heldParts())
}

// gathersGPUs reports whether free GPUs must stay free for a task that also waits for model workers to leave.
func (pl *placer) gathersGPUs(p *pool) bool {
	return slices.ContainsFunc(pl.reclaimers(p), func(t *Task) bool {
		return len(pl.workersInTheWay(t, func(*Task, work.TaskID) bool { return true }).Victims) > 0
	})
}

// Reclaim returns the queued tasks of a pool that would start if model workers left. idle lists the workers that have no
// requests.
func (e *Engine) Reclaim(pool string, idle []work.TaskID) (all []work.Reclaim) {
	p := e.pools.byName[pool]
	if p == nil {
		return nil
	}
	// A search that failed is repeated only after a change, or after searchInterval.
	state := [3]uint64{e.env.factsApplied, uint64(len(idle)), uint64(e.env.now) / uint64(searchInterval)}
	if state != p.failedReclaim {
		idleFor := func(t *Task, id work.TaskID) bool {
			return slices.Contains(idle, id) && (!p.Floor.InUse || !e.placer.awaitsQuiet(t) || slices.Contains(p.Floor.EmptyWorkers, id))
		}
		if all = e.placer.reclaim(e.placer.reclaimers(p), idleFor, nil); all == nil {
			p.failedReclaim = state
		}
	}
	return all
}
