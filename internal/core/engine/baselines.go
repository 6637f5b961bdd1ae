package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/preempt"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file holds the baseline schedulers that benchmarks compare gpupool with. They run on the same engine so that
// they have the same placement and costs. No server uses them. installBaseline replaces parts of an engine, and sets
// PoolStore.IgnoresHeldGPUs, the one flag on which the scheduling code branches for them.

// installBaseline replaces the policies that r names.
func (e *Engine) installBaseline(r Rules) {
	if r.SortKey != nil {
		e.pools.SortKeyOf = func(t *Task) work.Time {
			return r.SortKey(t, e.predictor.QueuedRunTime(t).Typical, preempt.AttainedService(t, e.env.Now))
		}
		e.pools.IgnoresHeldGPUs = true
		e.pools.FairShareClassOf = func(float64) int { return queue.BelowShare } // All tenants are in one class.
		e.pools.HeadStartOf = func(used, entitled, _ float64) work.Time {
			if r.HeadStart == nil {
				return 0
			}
			return r.HeadStart(used, entitled)
		}
	}
	if r.Backfill == BackfillNone || r.Backfill == BackfillAny {
		e.reserver.Reserves = func(*Task) bool { return false }
	}
	if r.Backfill == BackfillNone {
		e.scheduler.UseStrictOrder()
	}
	if r.ShouldPreempt != nil {
		e.scheduler.Preemption = preempt.NewLeastAttained(e.preemption, r.ShouldPreempt)
	}
}
