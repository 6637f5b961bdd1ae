package engine

import (
	"iter"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// expectedOrder is the order in which a pool's queued tasks are expected to start. Each start lowers the rank of its
// tenant's other tasks, so the ranks of one moment would put a whole sweep ahead of a colleague who is in fact next.
type expectedOrder struct {
	pools        *poolStore
	pool         *pool
	startedMilli map[string]int // by tenant, the tasks that all has yielded; they count as running
}

func (ps *poolStore) expectedOrder(p *pool) expectedOrder {
	return expectedOrder{ps, p, map[string]int{}}
}

// all yields each task with the rank that it has when its turn comes. It uses the queue's one Walk.
func (o expectedOrder) all() iter.Seq2[*Task, queue.Rank] {
	return func(yield func(*Task, queue.Rank) bool) {
		rank, milli := o.pools.rankAssuming(o.pool, o.startedMilli), map[*queue.SubQueue]int{}
		for w := o.pool.queue.Walk(rank); ; w.SkipTask() {
			subQueue, item, ok := w.Next()
			if !ok {
				return
			}
			t := o.pools.tasks[item.ID]
			if !yield(t, rank(subQueue, item)) {
				return
			}
			if _, known := milli[subQueue]; !known {
				milli[subQueue] = o.pools.minMilli(t)
			}
			o.startedMilli[subQueue.Tenant] += milli[subQueue]
		}
	}
}

// withReservation is like all, but the task that has the backfill reservation precedes those that cannot take it away.
// It has the GPUs that are free soonest, whatever its rank has become.
func (o expectedOrder) withReservation() iter.Seq2[*Task, queue.Rank] {
	r := o.pool.backfillReservation()
	if r == nil {
		return o.all()
	}
	owner := o.pools.tasks[r.Task]
	ownerRank := o.pools.rank(o.pool)(o.pool.queue.SubQueue(owner.subQueueKey), owner.item)
	return func(yield func(*Task, queue.Rank) bool) {
		isPending := true
		for t, rank := range o.all() {
			if isPending && (t == owner || !o.pools.mayTakeReservationOf(t, owner)) {
				if isPending = false; !yield(owner, ownerRank) {
					return
				}
			}
			if t != owner && !yield(t, rank) {
				return
			}
		}
	}
}

// Behind describes the largest group of tasks that are ahead of a queued task, of one tenant and for one reason. It is
// zero if the task is next.
type Behind struct {
	Tenant string
	Tasks  int
	Why    string // a clause that follows "because"
}

// position counts the tasks that are expected to start before t, and says whose they mostly are.
func (ex *explainer) position(t *Task) (ahead int, behind Behind) {
	type rankedTask struct {
		task *Task
		rank queue.Rank
	}
	var earlier []rankedTask
	var ownRank queue.Rank
	for other, rank := range ex.pools.expectedOrder(t.pool).withReservation() {
		if other == t {
			ownRank = rank
			break
		}
		earlier = append(earlier, rankedTask{other, rank})
	}
	sizes := map[Behind]int{}
	for _, x := range earlier {
		group := Behind{Tenant: x.task.Tenant(), Why: whyAhead(x.task, t, x.rank, ownRank)}
		if sizes[group]++; sizes[group] > behind.Tasks {
			behind = Behind{Tenant: group.Tenant, Tasks: sizes[group], Why: group.Why}
		}
	}
	return len(earlier), behind
}

// whyAhead names what puts other before t.
func whyAhead(other, t *Task, otherRank, rank queue.Rank) string {
	otherHeadStart, headStart := other.SortKey-otherRank.SortKey, t.SortKey-rank.SortKey
	decidedByClass := otherRank.Class < rank.Class
	switch {
	case other.Reservation() != nil && rank.Before(otherRank):
		return "GPUs were reserved for that task before this one was first"
	case otherRank.Class == queue.Woken:
		return "a parked task gets its GPUs back first"
	case decidedByClass && otherRank.Class == queue.Guaranteed:
		return "work within a guaranteed quota or the models' floor goes first"
	case decidedByClass && otherRank.Class == queue.RestrictedHigh:
		return "an admin has allowed that work high priority"
	case decidedByClass && rank.Class == queue.AboveFloor:
		return "models above their floor get only GPUs that no task wants"
	case decidedByClass && other.Tenant() != t.Tenant():
		return usedLess
	case other.moreUrgentThan(t):
		return "that work has a higher priority"
	case other.EligibleSince <= t.EligibleSince:
		return "that work was queued earlier"
	case other.Tenant() != t.Tenant() && otherHeadStart > headStart:
		return usedLess
	case t.losesPosition():
		return "this task was requeued at the back"
	}
	return "that work is expected to be shorter, or has a nearer deadline"
}

const usedLess = "your tenant has recently used more of its fair share, counting its tasks that are ahead"

// Positions gives the queue position of each eligible task of a pool, from 1. It walks the pool's queue.
func (e *Engine) Positions(pool string) map[work.TaskID]int {
	p := e.pools.byName[pool]
	if p == nil {
		return nil
	}
	out := make(map[work.TaskID]int, p.queue.Len())
	for t := range e.pools.expectedOrder(p).withReservation() {
		out[t.ID] = len(out) + 1
	}
	return out
}
