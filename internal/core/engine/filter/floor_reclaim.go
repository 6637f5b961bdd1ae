package filter

import (
	"cmp"
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file finds the model workers whose GPUs queued tasks may have. The endpoint moves their models and then ends
// them, because preempting them would cut their streams at the end of a grace period.

// maxReclaimSearches bounds the sub-queues that reclaim tries. It runs every second while tasks are queued.
const maxReclaimSearches = 64

// Reclaimers lists the first task of each sub-queue, in the order in which they get GPUs.
func (pl *Placer) Reclaimers(p *state.Pool) (heads []*state.Task) {
	if p.Floor == nil || p.WorkerMilli == 0 {
		return nil
	}
	// This also runs during a scheduling pass, and a queue has only one Walk.
	for subQueue := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
		heads = append(heads, pl.Tasks[subQueue.First().ID])
	}
	sort.Slice(heads, func(i, j int) bool { return pl.Pools.RanksBefore(heads[i], heads[j]) })
	heads = heads[:min(len(heads), maxReclaimSearches)]
	for _, r := range slices.Backward(p.BackfillReservations()) { // These tasks are first, whatever their ranks.
		heads = slices.Insert(state.Without(heads, pl.Tasks[r.Task]), 0, pl.Tasks[r.Task])
	}
	return heads
}

// Reclaim returns those of some queued tasks, and of their followers, that would start if model workers left. A worker
// above the floor has to leave even if it is not idle. All are found at once, so that no model moves to a worker that is
// the next to leave.
func (pl *Placer) Reclaim(tasks []*state.Task, idle func(*state.Task, work.TaskID) bool, found []work.Reclaim) []work.Reclaim {
	for i, t := range tasks {
		isListed := slices.ContainsFunc(found, func(r work.Reclaim) bool { return r.Task == t.ID })
		if isListed || pl.fillsArray(t, found) {
			continue
		}
		plan := pl.WorkersInTheWay(t, idle)
		if len(plan.Victims) == 0 {
			continue
		}
		found = append(found, pl.describeReclaim(t, plan))
		if t.Request().IsFractional() { // The others may fit beside it.
			break
		}
		rest := slices.Clone(tasks[i+1:])
		if items := t.Pool.Queue.SubQueue(t.SubQueueKey).Items(); items[len(items)-1].ID != t.ID {
			rest = append(rest, pl.Tasks[items[slices.Index(items, t.Item)+1].ID])
		}
		return pl.reclaimAfter(t, plan.Parts, rest, found)
	}
	return found
}

// reclaimAfter goes on as if t had started on parts. Only the first task gets idle workers of the floor.
func (pl *Placer) reclaimAfter(t *state.Task, parts []work.Part, rest []*state.Task, found []work.Reclaim) []work.Reclaim {
	defer pl.SuspendOwnReservation(t)()
	defer pl.HideFromPlacement(state.GPUsOf(parts))()
	defer pl.Quota.ChargeWithUndo(t.Tenant(), parts, 1)()
	pl.Quota.AddUsage(t.Tenant(), quota.Usage{Running: 1})
	defer pl.Quota.AddUsage(t.Tenant(), quota.Usage{Running: -1})
	return pl.Reclaim(rest, NoneIsIdle, found)
}

// NoneIsIdle is the test for callers that take every worker to be in use.
func NoneIsIdle(*state.Task, work.TaskID) bool { return false }

// fillsArray reports whether the tasks that were found would take t's array to its limit of running tasks.
func (pl *Placer) fillsArray(t *state.Task, found []work.Reclaim) bool {
	a := pl.Arrays[t.Array]
	if a == nil || a.Limit == 0 {
		return false
	}
	siblings := slices.DeleteFunc(slices.Clone(found), func(r work.Reclaim) bool { return pl.Tasks[r.Task].Array != t.Array })
	return len(siblings) >= a.FreeSlots()
}

func (pl *Placer) describeReclaim(t *state.Task, plan recall.Plan) work.Reclaim {
	r := work.Reclaim{Task: t.ID, Workers: TasksOf(plan.Victims)}
	r.Spare = !slices.ContainsFunc(plan.Victims, func(v recall.Victim) bool {
		return pl.Tasks[v.Task].IsModelWorker() && pl.OnFloor(t.Pool, v.Parts)
	})
	if pl.Pools.WithinGuarantee(t) {
		r.By = t.GuaranteeDueAt()
	}
	for _, b := range pl.Bookings.All() {
		if pl.Now < b.To && state.AnyGPU(plan.Parts, func(g int) bool { return slices.Contains(b.GPUs, g) }) {
			r.By = min(cmp.Or(r.By, b.From), b.From)
		}
	}
	return r
}

// WorkersInTheWay returns where a task would start if model workers left, or the zero plan.
func (pl *Placer) WorkersInTheWay(t *state.Task, idle func(*state.Task, work.TaskID) bool) recall.Plan {
	p, own := t.Pool, t.Reservation()
	if t.IsModelWorker() || !t.IsQueued() || own != nil && own.Preempts() || pl.WhyBlocked(t).Code != "" || pl.BlockedByLatencyReserve(t) {
		return recall.Plan{}
	}
	defer pl.SuspendOwnReservation(t)()
	defer pl.HideForbidden(t)()
	kept := pl.KeptFrom(t, p)
	plan, ok := pl.FitWithout(t, func(l *state.Lease) bool {
		if pl.BorrowsFrom(l, t) { // It is preempted once the workers have left.
			return pl.Now >= l.OwningTask.Backfill.Until
		}
		if !l.OwningTask.IsModelWorker() || pl.Reclaimable(l) {
			return pl.Reclaimable(l)
		}
		// A leftover worker may never be idle, although its models need only the GPUs that the floor keeps.
		isLeftover := slices.Contains(p.Floor.LeftoverWorkers, l.Task) && state.AnyGPU(l.HeldParts(), func(g int) bool { return !slices.Contains(pl.FloorGPUs(p), g) })
		return (isLeftover || idle(t, l.Task)) && !slices.Contains(p.Floor.PinnedWorkers, l.Task) &&
			state.AnyGPU(l.HeldParts(), func(g int) bool { return !slices.Contains(kept, g) })
	})
	if !ok || pl.WhyPlacementForbidden(t, plan.Parts).Code != "" {
		return recall.Plan{}
	}
	return plan
}

// FitWithout finds where a task would fit once closing leases and the fewest others have left.
func (pl *Placer) FitWithout(t *state.Task, mayLeave func(*state.Lease) bool) (recall.Plan, bool) {
	return recall.Find(pl.Cluster, recall.SearchParams{Query: pl.Query(t), CandidateFor: func(o work.Owner) (recall.Candidate, bool) {
		l := pl.LeaseOf(o)
		if l == nil {
			return recall.Candidate{}, false
		}
		c := recall.Candidate{Parts: l.HeldParts()}
		if releasing, _ := l.Releasing(); releasing {
			return c, true
		}
		c.Cost = 1<<40 - int64(l.Task) // The newest goes first.
		if !pl.Reclaimable(l) {
			c.Cost += state.LastChoicePenalty
		}
		if floor := l.OwningTask.Pool.Floor; floor != nil && slices.Contains(floor.LeavingWorkers, l.Task) {
			c.Cost -= 1 << 39
		}
		return c, mayLeave(l)
	}})
}

// Reclaimable reports whether a lease is that of a model worker above the floor.
func (pl *Placer) Reclaimable(l *state.Lease) bool {
	return l.OwningTask.IsModelWorker() && pl.Pools.HasFloor(l.OwningTask.Pool) && !l.IsReplaced() && !pl.OnFloor(l.OwningTask.Pool, l.HeldParts())
}

// GathersGPUs reports whether free GPUs must stay free for a task that also waits for model workers to leave.
func (pl *Placer) GathersGPUs(p *state.Pool) bool {
	return slices.ContainsFunc(pl.Reclaimers(p), func(t *state.Task) bool {
		return len(pl.WorkersInTheWay(t, func(*state.Task, work.TaskID) bool { return true }).Victims) > 0
	})
}
