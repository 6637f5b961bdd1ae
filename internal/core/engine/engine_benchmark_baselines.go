package engine

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file holds the baseline schedulers that benchmarks compare gpupool with. They run on the same engine so that
// they have the same placement and costs. No server uses them. installBaseline replaces parts of an engine, and sets
// poolStore.ignoresHeldGPUs, the one flag on which the scheduling code branches for them.

// Rules describe a baseline scheduler. The zero value is gpupool's own.
type Rules struct {
	// SortKey returns a task's sort key, lower first, given its predicted run time and attained GPU time.
	SortKey func(t *Task, runTime, attained time.Duration) work.Time
	// HeadStart returns the amount to subtract from the sort keys of a tenant's tasks, given its usage and entitlement
	// as fractions of the pool. It is ignored unless SortKey is set.
	HeadStart func(used, entitled float64) work.Time
	// ShouldPreempt reports whether a running task is preempted for a queued task, given the attained GPU time of each.
	ShouldPreempt func(running, queued time.Duration) bool

	Backfill BackfillPolicy
}

// BackfillPolicy says which tasks may start ahead of a task that does not fit.
type BackfillPolicy int

// The backfill policies.
const (
	BackfillWithReservation BackfillPolicy = iota // tasks that do not delay the blocked task (queue_backfill.go)
	BackfillNone                                  // none that could use the same GPU models
	BackfillAny                                   // any task that fits
)

// installBaseline replaces the policies that r names.
func (e *Engine) installBaseline(r Rules) {
	if r.SortKey != nil {
		e.pools.sortKeyOf = func(t *Task) work.Time {
			return r.SortKey(t, e.predictor.queuedRunTime(t).Typical, attainedService(t, e.env.now))
		}
		e.pools.ignoresHeldGPUs = true
		e.pools.fairShareClassOf = func(float64) int { return queue.BelowShare } // All tenants are in one class.
		e.pools.headStartOf = func(used, entitled, _ float64) work.Time {
			if r.HeadStart == nil {
				return 0
			}
			return r.HeadStart(used, entitled)
		}
	}
	if r.Backfill == BackfillNone || r.Backfill == BackfillAny {
		e.reserver.reserves = func(*Task) bool { return false }
	}
	if r.Backfill == BackfillNone {
		e.scheduler.useStrictOrder()
	}
	if r.ShouldPreempt != nil {
		e.scheduler.preemption = newLeastAttained(e.preemption, r.ShouldPreempt)
	}
}

// attainedService is the GPU time that the task has received.
func attainedService(t *Task, now work.Time) time.Duration {
	return time.Duration(float64(t.RunTime(now)) * milliToGPUs(nominalMilli(t.request())))
}

// strictOrder has head-of-line blocking: a task that does not fit blocks its GPU models for all tasks behind it.
type strictOrder struct{ *scheduler }

// useStrictOrder installs a benchmark's baseline without backfill.
func (sc *scheduler) useStrictOrder() { sc.schedule = strictOrder{sc}.schedulePool }

func (so strictOrder) schedulePool(p *pool) {
	so.tryPreemptors(p)
	blocked := placement.ModelSet{}
	modelCount := so.cluster.PoolModelCount(p.Name)
	// Walk the queue in order while some GPU model is not blocked, or some queued task needs no GPU.
	for w := p.queue.Walk(so.pools.rank(p)); len(blocked) < modelCount || p.queuedWithoutGPU > 0; {
		_, item, ok := w.Next()
		if !ok {
			return
		}
		t := so.tasks[item.ID]
		switch so.attemptUnblocked(t, blocked) {
		case placed:
			w.Advance()
		case preempting, backingOff:
			w.SkipTask()
		default:
			// The rest of t's sub-queue has the same request, so skip it too. Block t's GPU models only if it would fit
			// once the usable GPUs are free.
			w.SkipSubQueue()
			if r := p.requestOf(t); !t.IsParked() && so.cluster.Feasible(p.Name, r, true /* onlyUsable */) {
				for _, m := range so.cluster.FeasibleModels(p.Name, r) {
					blocked[m] = true
				}
			}
		}
	}
}

// attemptUnblocked tries to start t on a GPU model that is not blocked. A parked (suspended) task ignores the blocks.
func (so strictOrder) attemptUnblocked(t *Task, blocked placement.ModelSet) outcome {
	if len(blocked) == 0 || t.IsParked() {
		return so.attempt(t)
	}
	q := so.placer.query(t)
	q.BlockedModels = blocked
	parts, _ := so.placer.choose(t, q)
	if parts == nil {
		return noCapacity
	}
	so.lifecycle.place(t, Placed{Parts: parts})
	return placed
}

// leastAttained also preempts by attained GPU time, as Tiresias does.
type leastAttained struct {
	*preemption
	shouldPreempt func(running, queued time.Duration) bool
}

// newLeastAttained returns a benchmark's baseline; see Rules.ShouldPreempt.
func newLeastAttained(base *preemption, shouldPreempt func(running, queued time.Duration) bool) leastAttained {
	return leastAttained{base, shouldPreempt}
}

// mayClaimQuota replaces the scheduler's test of whether t is entitled to preempt. In this baseline that depends on
// attained GPU time and not on quota: t is entitled if it could preempt a task with the most possible GPU time.
func (la leastAttained) mayClaimQuota(t *Task) bool {
	return la.shouldPreempt(math.MaxInt64, attainedService(t, la.now))
}

// preemptFor first tries gpupool's own preemption. If that preempts nothing, it searches again with the victims that
// shouldPreempt allows, whatever their quota or priority.
func (la leastAttained) preemptFor(t *Task) bool {
	// Evaluate this before the first search, which moves t.nextPreemptAt when it fails.
	searchDue := t.IsQueued() && la.now >= t.nextPreemptAt &&
		t.Reservation() == nil &&
		!t.request().NeedsNoGPU()
	if preempted := la.preemption.preemptFor(t); preempted || !searchDue || !la.mayClaimQuota(t) {
		return preempted
	}

	x := &preemptor{preemption: la.preemption, task: t, withinGuarantee: true, retryAt: never}
	candidateFor := func(o work.Owner) (recall.Candidate, bool) {
		c, ok := x.candidate(o) // gpupool's own verdict, which stands unless the baseline overrides it below
		l := la.leaseOf(o)
		if l == nil || !l.runningSteadily() ||
			l.task.nonPreemptible() ||
			ok && c.Action != work.MovePreempt { // Its GPUs can be had without preempting it.
			return c, ok
		}
		attained := attainedService(l.task, la.now)
		c.Action = work.MovePreempt
		c.UnprotectedByQuota = true
		c.Cost = int64(1<<40 - attained/time.Second) // More attained service costs less; 1<<40 keeps it positive.
		return c, la.shouldPreempt(attained, attainedService(t, la.now))
	}

	plan, ok := recall.Find(la.cluster, recall.SearchParams{
		Query:             la.placer.query(t),
		MaxVictimPriority: work.High,
		CandidateFor:      candidateFor,
	})
	if ok && allVictimsAlreadyLeaving(plan) { // This baseline does not reserve GPUs that are already being released.
		return x.scheduleRetry(true /* capacityBeingFreed */) // This always returns false.
	}
	return x.executePlan(plan, ok)
}
