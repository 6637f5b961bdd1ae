package cycle

import (
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
)

// strictOrder has head-of-line blocking: a task that does not fit blocks its GPU models for all tasks behind it.
type strictOrder struct{ *Scheduler }

// UseStrictOrder installs a benchmark's baseline without backfill.
func (sc *Scheduler) UseStrictOrder() { sc.schedule = strictOrder{sc}.schedulePool }

func (so strictOrder) schedulePool(p *state.Pool) {
	so.tryPreemptors(p)
	blocked := placement.ModelSet{}
	modelCount := so.Cluster.PoolModelCount(p.Name)
	// Walk the queue in order while some GPU model is not blocked, or some queued task needs no GPU.
	for w := p.Queue.Walk(so.pools.Rank(p)); len(blocked) < modelCount || p.QueuedWithoutGPU > 0; {
		_, item, ok := w.Next()
		if !ok {
			return
		}
		t := so.Tasks[item.ID]
		switch so.attemptUnblocked(t, blocked) {
		case placed:
			w.Advance()
		case preempting, backingOff:
			w.SkipTask()
		default:
			// The rest of t's sub-queue has the same request, so skip it too. Block t's GPU models only if it would fit
			// once the usable GPUs are free.
			w.SkipSubQueue()
			if r := p.RequestOf(t); !t.IsParked() && so.Cluster.Feasible(p.Name, r, true /* onlyUsable */) {
				for _, m := range so.Cluster.FeasibleModels(p.Name, r) {
					blocked[m] = true
				}
			}
		}
	}
}

// attemptUnblocked tries to start t on a GPU model that is not blocked. A parked (suspended) task ignores the blocks.
func (so strictOrder) attemptUnblocked(t *state.Task, blocked placement.ModelSet) outcome {
	if len(blocked) == 0 || t.IsParked() {
		return so.attempt(t)
	}
	q := so.placer.Query(t)
	q.BlockedModels = blocked
	parts, _ := so.placer.Choose(t, q)
	if parts == nil {
		return noCapacity
	}
	so.lifecycle.Place(t, state.Placed{Parts: parts})
	return placed
}
