package explain

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A borrower's manifest can keep its pods on their GPUs in two ways: by a PodDisruptionBudget, and by a grace period that
// gpupool cannot shorten. This file finds them for explanations and estimates. No scheduling decision reads it.

// whyPodsStay returns a clause that names the obstacle between a task and the GPUs of other pods, or "".
func (ex *Explainer) whyPodsStay(t *state.Task) string {
	if ex.placer.WaitsForBudget(t) {
		return "it is within its guaranteed quota, but another tenant's PodDisruptionBudget keeps its GPUs, for an unknown time: " +
			"gpupool doctor --kubernetes tells an admin which"
	}
	if end := ex.placer.AwaitedTermination(t); end.Until != 0 {
		return fmt.Sprintf("a pod on its GPUs is terminating with a grace period of %s, which gpupool cannot shorten, and which ends at %s",
			work.FormatDuration(end.Grace), end.Until.Text())
	}
	return ""
}

// BudgetSearches has the results of BudgetsInTheWay by sub-queue, whose tasks are equivalent.
type BudgetSearches map[queue.SubQueueKey][]work.TaskID

// InTheWay is BudgetsInTheWay, for at most maxBoundSearches sub-queues.
func (known BudgetSearches) InTheWay(pl *filter.Placer, t *state.Task) []work.TaskID {
	if own := t.Reservation(); len(pl.PDBProtected) == 0 || own != nil && own.Preempts() || !pl.Pools.WithinGuarantee(t) {
		return nil
	}
	if _, ok := known[t.SubQueueKey]; !ok && len(known) < maxBoundSearches && pl.WhyBlocked(t).Code == "" {
		known[t.SubQueueKey] = pl.BudgetsInTheWay(t)
	}
	return known[t.SubQueueKey]
}

// addPodObstacles corrects the starts of the tasks that wait for an obstacle.
func (es *Estimator) addPodObstacles(starts map[work.TaskID]StartEstimate, head []queuedTask) {
	known := BudgetSearches{}
	for _, x := range head {
		t := x.task
		if own := t.Reservation(); own != nil && own.Preempts() {
			if until := es.LastTermination(own.Parts).Until; until != 0 {
				starts[t.ID] = StartEstimate{Likely: until, Late: until, MaybeSooner: true}
			}
		} else if len(known.InTheWay(es.placer, t)) > 0 {
			starts[t.ID] = StartEstimate{}
		}
	}
}
