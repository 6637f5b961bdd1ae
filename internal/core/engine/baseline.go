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
// they have the same placement and costs. No server uses them, and the scheduling code does not know of them: install
// replaces parts of an engine.

// Rules describe a baseline scheduler. The zero value is gpupool's own.
type Rules struct {
	// Turn is a task's sort key, lower first, given its predicted run time and attained GPU time.
	Turn func(t *Task, length, had time.Duration) work.Time
	// HeadStart moves a tenant forward, given its usage and entitlement as fractions of the pool. It needs Turn.
	HeadStart func(had, entitled float64) work.Time
	// Yields reports whether a task with attained GPU time had is preempted for one with other.
	Yields func(had, other time.Duration) bool

	Past Past
}

// Past says which tasks may start ahead of a task that does not fit.
type Past int

// The backfill policies.
const (
	Reserve Past = iota // tasks that do not delay it (backfill.go)
	Never               // none that could use the same GPU models
	Anyone              // any task that fits
)

func (r Rules) install(e *Engine) {
	if r.Turn != nil {
		e.pools.turnOf = func(t *Task) work.Time {
			return r.Turn(t, e.predictor.queuedRunTime(t).Typical, t.attainedService(e.now))
		}
		e.pools.standingOf = func(float64) int { return queue.BelowShare }
		e.pools.headStartOf = func(used, entitled, _ float64) work.Time {
			if r.HeadStart == nil {
				return 0
			}
			return r.HeadStart(used, entitled)
		}
	}
	if r.Past != Reserve {
		e.backfill.needsReservation = func(*pool, *Task) bool { return false }
	}
	if r.Past == Never {
		e.scheduler.schedule = strictOrder{e.scheduler}.schedulePool
	}
	if r.Yields != nil {
		e.scheduler.preemption = leastAttained{e.preemption, r.Yields}
	}
}

// attainedService is the GPU time that the task has received.
func (t *Task) attainedService(now work.Time) time.Duration {
	return time.Duration(float64(t.RunTime(now)) * gpus(leastMilli(t.pool.requestOf(t))))
}

// strictOrder has head-of-line blocking: a task that does not fit blocks its GPU models for all tasks behind it.
type strictOrder struct{ *scheduler }

func (so strictOrder) schedulePool(p *pool) {
	so.tryPreemptors(p)
	blocked, models := placement.ModelSet{}, so.cluster.PoolModels(p.Name)
	for w := p.queue.Walk(so.pools.rank(p)); len(blocked) < models || p.hostOnly > 0; {
		_, item, ok := w.Next()
		if !ok {
			return
		}
		t := so.tasks[item.ID]
		switch so.attemptUnblocked(p, t, blocked) {
		case placed:
			w.Placed()
		case preempting, backingOff:
			w.Pass()
		default:
			w.Drop()
			if r := p.requestOf(t); t.State != work.Parked && so.cluster.Possible(p.Name, r, true) {
				for _, m := range so.cluster.FeasibleModels(p.Name, r) {
					blocked[m] = true
				}
			}
		}
	}
}

func (so strictOrder) attemptUnblocked(p *pool, t *Task, blocked placement.ModelSet) outcome {
	if len(blocked) == 0 || t.State == work.Parked {
		return so.attempt(p, t)
	}
	q := so.placer.query(t)
	q.Blocked = blocked
	parts, _ := so.placer.choose(t, q)
	if parts == nil {
		return noCapacity
	}
	so.lifecycle.place(t, parts, Backfill{})
	return placed
}

// leastAttained also preempts by attained GPU time, as Tiresias does.
type leastAttained struct {
	*preemption
	yields func(had, other time.Duration) bool
}

func (la leastAttained) mayClaimQuota(t *Task) bool {
	return la.yields(math.MaxInt64, t.attainedService(la.now))
}

func (la leastAttained) preemptFor(t *Task) bool {
	due := t.State == work.Queued && la.now >= t.nextPreemptAt && t.reservation() == nil && !t.pool.requestOf(t).HostOnly()
	if preempted := la.preemption.preemptFor(t); preempted || !due || !la.mayClaimQuota(t) {
		return preempted
	}
	x := &preemptor{pe: la.preemption, task: t, underQuota: true, retryAt: never}
	offer := func(o work.Owner) (recall.Offer, bool) {
		c, ok := x.candidate(o)
		l := la.leaseAt(o.Task, o.Epoch)
		if l == nil || !l.steady() || l.task.nonPreemptible() || ok && c.Action != work.MoveYield {
			return c, ok
		}
		attained := l.task.attainedService(la.now)
		c.Action = work.MoveYield
		c.OutsideQuota = true
		c.Price = int64(1<<40 - attained/time.Second) // The most attained service is the cheapest.
		return c, la.yields(attained, t.attainedService(la.now))
	}
	plan, ok := recall.Find(la.cluster, recall.Need{Query: la.placer.query(t), Below: work.High, Offer: offer})
	if ok && allLeaving(plan) { // It has no right to reserve what is being released anyway.
		return x.scheduleRetry(true)
	}
	return x.carryOut(plan, ok)
}
