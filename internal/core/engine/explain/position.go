package explain

import (
	"iter"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ExpectedOrder is the order in which a pool's queued tasks are expected to start. Each start lowers the rank of its
// tenant's other tasks, so the ranks of one moment would put a whole sweep ahead of a colleague who is in fact next.
type ExpectedOrder struct {
	pools        *state.PoolStore
	pool         *state.Pool
	startedMilli map[string]int // by tenant and by team, the tasks that all has yielded; they count as running
}

// NewExpectedOrder returns the order of p as it is now.
func NewExpectedOrder(ps *state.PoolStore, p *state.Pool) ExpectedOrder {
	return ExpectedOrder{ps, p, map[string]int{}}
}

// all yields each task with the rank that it has when its turn comes. It uses the queue's one Walk.
func (o ExpectedOrder) all() iter.Seq2[*state.Task, queue.Rank] {
	return func(yield func(*state.Task, queue.Rank) bool) {
		rank, milli := o.pools.RankAssuming(o.pool, o.startedMilli), map[*queue.SubQueue]int{}
		for w := o.pool.Queue.Walk(rank); ; w.SkipTask() {
			subQueue, item, ok := w.Next()
			if !ok {
				return
			}
			t := o.pools.Tasks[item.ID]
			if !yield(t, rank(subQueue, item)) {
				return
			}
			if _, known := milli[subQueue]; !known {
				milli[subQueue] = o.pools.MinMilli(t)
			}
			for entry := range o.pools.Quota.Levels(subQueue.Tenant) {
				o.startedMilli[entry] += milli[subQueue]
			}
		}
	}
}

// WithReservations is like all, but a task that has a backfill reservation precedes those that cannot take it away. It
// gets the next GPUs, whatever its rank has become.
func (o ExpectedOrder) WithReservations() iter.Seq2[*state.Task, queue.Rank] {
	ps := o.pools
	return func(yield func(*state.Task, queue.Rank) bool) {
		pending := o.pool.BackfillReservations()
		for t, rank := range o.all() {
			own := t.Reservation()
			for len(pending) > 0 && (slices.Contains(pending, own) || !ps.MayTakeReservationOf(t, pending[0])) {
				owner := ps.Tasks[pending[0].Task]
				pending = pending[1:]
				if !yield(owner, ps.RankOf(owner, nil)) {
					return
				}
			}
			if (own == nil || own.Preempts()) && !yield(t, rank) {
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

// position counts the tasks that are expected to start before t, and says whose they mostly are. ownRank is t's rank
// when its turn comes.
func (ex *Explainer) position(t *state.Task) (ahead int, behind Behind, ownRank queue.Rank) {
	type rankedTask struct {
		task *state.Task
		rank queue.Rank
	}
	var earlier []rankedTask
	for other, rank := range NewExpectedOrder(ex.pools, t.Pool).WithReservations() {
		if other == t {
			ownRank = rank
			break
		}
		earlier = append(earlier, rankedTask{other, rank})
	}
	sizes := map[Behind]int{}
	for _, x := range earlier {
		group := Behind{Tenant: x.task.Tenant(), Why: ex.whyAhead(x.task, t, x.rank, ownRank)}
		if sizes[group]++; sizes[group] > behind.Tasks {
			behind = Behind{Tenant: group.Tenant, Tasks: sizes[group], Why: group.Why}
		}
	}
	return len(earlier), behind, ownRank
}

// describeDemotion tells a task that is too wide for its tenant's fair share for how long that counts against it. Its
// rank has no effect once GPUs are waiting for it.
func (ex *Explainer) describeDemotion(t *state.Task, rank queue.Rank) string {
	if own := t.Reservation(); rank.Class != queue.ExceedsShare || own != nil && ex.HasWaitingGPU(own) {
		return ""
	}
	return "it needs more than is left of your fair share, so tasks that fit in theirs rank higher, until " +
		filter.TruncateToMinute(t.DemotionEnd()).Text() + " at the latest"
}

// whyAhead names what puts other before t.
func (ex *Explainer) whyAhead(other, t *state.Task, otherRank, rank queue.Rank) string {
	otherHeadStart, headStart := other.SortKey-otherRank.SortKey, t.SortKey-rank.SortKey
	decidedByClass, isOtherParty := otherRank.Class < rank.Class, !ex.quota.SameParty(other.Tenant(), t.Tenant())
	usedLess := "your tenant has recently used more of its fair share, counting its tasks that are ahead"
	if ex.quota.TeamOf(t.Tenant()) != "" {
		usedLess = "your team has recently used more of its fair share, counting its tasks that are ahead"
	}
	switch {
	case other.Reservation() != nil && rank.Before(otherRank):
		return "that task became first before this one could, and the next GPUs are reserved for it"
	case otherRank.Class == queue.Woken:
		return "a parked task gets its GPUs back first"
	case decidedByClass && (otherRank.Class == queue.Guaranteed || otherRank.Class == queue.RoundedUp):
		return "work within a guaranteed quota or the models' floor goes first"
	case decidedByClass && otherRank.Class == queue.RestrictedHigh:
		return "an admin has allowed that work high priority"
	case decidedByClass && rank.Class == queue.AboveFloor:
		return "models above their floor get only GPUs that no task wants"
	case decidedByClass && rank.Class == queue.ExceedsShare:
		return "that work fits in its tenant's fair share, and this task does not fit in yours"
	case (decidedByClass || rank.Class == queue.RoundedUp && otherHeadStart > headStart) && isOtherParty:
		return usedLess
	case otherRank.InTeam < rank.InTeam && other.Tenant() != t.Tenant() && rank.InTeam > 0:
		return "you have recently used more than your part of your team's share, counting your tasks that are ahead"
	case otherRank.InTeam < rank.InTeam && other.Tenant() != t.Tenant():
		return "your tenant has recently used more of its share"
	case decidedByClass && other.Tenant() != t.Tenant():
		return usedLess
	case other.MoreUrgentThan(t):
		return "that work has a higher priority"
	case other.EligibleSince <= t.EligibleSince:
		return "that work was queued earlier"
	case isOtherParty && otherHeadStart > headStart:
		return usedLess
	case t.LosesPosition():
		return "this task was requeued at the back"
	}
	return "that work is expected to be shorter, or has a nearer deadline"
}

// describeOvertaking says which later tasks may start before a task in the queue, or returns "" if none may.
func (ex *Explainer) describeOvertaking(t *state.Task) string {
	switch own := t.Reservation(); {
	case own != nil && own.Preempts():
		return ""
	case own == nil && ex.placer.WaitsForBudget(t):
		return "later tasks may pass it while a PodDisruptionBudget keeps its GPUs"
	case t.GathersGPUs() && ex.StaysOpen(own):
		return "it starts as soon as it fits, but until " + own.OpenUntil.Text() +
			" a later job may start before it if that job's tenant has used no more than its own (queue.reserve_after)"
	case own != nil && len(state.GPUsOf(own.Parts)) > 0:
		return "it gets the next GPUs; a later task may use one meanwhile only if it is expected to end in time, or agreed to be requeued" +
			ex.describeReopening(t)
	case ex.placer.WhyBlocked(t).Code != "" || !ex.Cluster.Feasible(t.Pool.Name, t.Request(), true /* onlyUsable */):
		return "later tasks may pass it while it is blocked"
	case t.Request().NeedsNoGPU():
		return "later tasks may pass it without limit: no CPUs or memory are reserved for a task without GPUs"
	case len(ex.placer.KeptFrom(t, t.Pool)) > ex.placer.FloorBeside(t.Pool, t.Request(), true /* onlyUsable */):
		return "later tasks may pass it: nothing is reserved for it while the models keep GPUs that it needs"
	}
	if endless := ex.backfill.EndlessInTheWay(t); len(endless) > 0 {
		return "later tasks may pass it: it needs the GPUs, CPUs or memory of " + state.TaskList(endless, ex.visibleTo(t)) +
			", and nothing is kept behind a notebook, a server or a job that has run for " + work.FormatDuration(state.EndlessAfter) +
			", unless its time limit ends within a week"
	}
	return "later tasks may pass it if they can start while it cannot, or rank higher by fair share or priority"
}

// describeReopening is a clause that warns the first task of the rest of its delay, during which its reservation can open.
func (ex *Explainer) describeReopening(t *state.Task) string {
	end := ex.pools.DelayEnd(t)
	if end == 0 {
		return ""
	}
	if waiting := ex.rules.OnlyReasonToKeep(t.Reservation()); waiting != nil {
		return "; until " + end.Text() + ", other jobs may pass it, but not " + ex.whileQueued(waiting, t) + ": see queue.reserve_after"
	}
	clause := "; until " + end.Text() + ", other jobs may yet pass it if its start is ever expected to be over " +
		work.FormatDuration(t.Pool.ReserveAfter) + " away"
	if t.Reservation().Uncertain { // openUntil goes by a guess that users are shown as "unknown".
		clause += ", which for now is a guess"
	}
	return clause + " (queue.reserve_after)"
}
