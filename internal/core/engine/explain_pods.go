package engine

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A borrower's manifest can keep its pods on their GPUs in two ways: by a PodDisruptionBudget, and by a grace period that
// gpupool cannot shorten. This file finds them for explanations and estimates. No scheduling decision reads it.

// NotePodObstacles replaces what is known of such obstacles. Like Protect, it is sent repeatedly and not persisted.
type NotePodObstacles work.PodObstacles

func (ev NotePodObstacles) apply(e *Engine) { e.env.podObstacles = work.PodObstacles(ev) }

// whyPodsStay returns a clause that names the obstacle between a task and the GPUs of other pods, or "".
func (ex *explainer) whyPodsStay(t *Task) string {
	if ex.placer.waitsForBudget(t) {
		return "it is within its guaranteed quota, but another tenant's PodDisruptionBudget keeps its GPUs, for an unknown time: " +
			"gpupool doctor --kubernetes tells an admin which"
	}
	if end := ex.placer.awaitedTermination(t); end.Until != 0 {
		return fmt.Sprintf("a pod on its GPUs is terminating with a grace period of %s, which gpupool cannot shorten, and which ends at %s",
			work.FormatDuration(end.Grace), end.Until.Text())
	}
	return ""
}

func (pl *placer) waitsForBudget(t *Task) bool { return len(pl.budgetsInTheWay(t)) > 0 }

// budgetsInTheWay lists the borrowers that a task within its guaranteed quota could preempt, but for their budgets. It is
// empty if other borrowers would make room.
func (pl *placer) budgetsInTheWay(t *Task) []work.TaskID {
	if len(pl.pdbProtected) == 0 || pl.podObstacles.BudgetsUnknown || !t.IsQueued() {
		return nil
	}
	if own := t.Reservation(); own != nil && own.preempts() || t.request().NeedsNoGPU() || !pl.pools.withinGuarantee(t) {
		return nil
	}
	defer pl.liftReservations(t.pool)()
	defer pl.hideForbidden(t)()
	if _, ok := pl.fitWithout(t, func(l *Lease) bool { return pl.borrowsGuaranteeOf(t, l) }); ok {
		return nil
	}
	plan, ok := pl.fitWithout(t, func(l *Lease) bool { return pl.isBorrowerFor(t, l) })
	if !ok {
		return nil
	}
	return slices.DeleteFunc(tasksOf(plan.Victims), func(id work.TaskID) bool { return !pl.pdbProtected[id] })
}

// isBorrowerFor reports whether a lease is preemptible, and above the guaranteed quota that its tenant holds against t.
func (pl *placer) isBorrowerFor(t *Task, l *Lease) bool {
	return !l.task.nonPreemptible() && l.tenant() != t.Tenant() &&
		pl.quota.Charged(l.tenant()).BlockedMilli > pl.pools.protectedFrom(t, l.tenant())
}

// KeptByBudgets lists the tasks whose PodDisruptionBudgets keep the first queued tasks from their guaranteed quota.
func (e *Engine) KeptByBudgets() (kept []work.TaskID) {
	for _, p := range e.pools.all {
		known, seen := budgetSearches{}, 0
		for t := range newExpectedOrder(e.pools, p).withReservations() {
			kept = append(kept, known.inTheWay(e.placer, t)...)
			if seen++; seen == maxEstimates {
				break
			}
		}
	}
	slices.Sort(kept)
	return slices.Compact(kept)
}

// budgetSearches has the results of budgetsInTheWay by sub-queue, whose tasks are equivalent.
type budgetSearches map[queue.SubQueueKey][]work.TaskID

// inTheWay is budgetsInTheWay, for at most maxBoundSearches sub-queues.
func (known budgetSearches) inTheWay(pl *placer, t *Task) []work.TaskID {
	if own := t.Reservation(); len(pl.pdbProtected) == 0 || own != nil && own.preempts() || !pl.pools.withinGuarantee(t) {
		return nil
	}
	if _, ok := known[t.subQueueKey]; !ok && len(known) < maxBoundSearches && pl.whyBlocked(t).Code == "" {
		known[t.subQueueKey] = pl.budgetsInTheWay(t)
	}
	return known[t.subQueueKey]
}

// longTermination returns the grace period of a stopping lease's pods, if it is longer than the one that the engine
// gave. Otherwise, and once it has ended, it returns the zero value.
func (en *env) longTermination(l *Lease) work.Termination {
	if end := en.podObstacles.Terminating[l.Task]; l.Closing && end.Grace > en.grace(l.task) && end.Until > en.now {
		return end
	}
	return work.Termination{}
}

// lastTermination returns the longTermination that ends last on the GPUs of some parts.
func (en *env) lastTermination(parts []work.Part) (last work.Termination) {
	for _, g := range gpusOf(parts) {
		for _, l := range en.leasesOnGPU(g) {
			if end := en.longTermination(l); end.Until > last.Until {
				last = end
			}
		}
	}
	return last
}

// awaitedTermination is lastTermination for the GPUs that are reserved for a task, or else for those that it would fit
// on once all stopping tasks have gone.
func (pl *placer) awaitedTermination(t *Task) work.Termination {
	if !pl.mayHaveLongTermination() {
		return work.Termination{}
	}
	if own := t.Reservation(); own != nil {
		return pl.lastTermination(own.Parts)
	}
	plan, _ := pl.fitWithout(t, func(*Lease) bool { return false })
	return pl.lastTermination(plan.Parts)
}

// mayHaveLongTermination spares a search for each explanation, since some pod of a busy cluster is always terminating.
func (pl *placer) mayHaveLongTermination() bool {
	for id, end := range pl.podObstacles.Terminating { // map order is irrelevant: any will do
		if t := pl.tasks[id]; t != nil && end.Grace > pl.grace(t) {
			return true
		}
	}
	return false
}

// ExpectedStart is Reservation.ExpectedAt, corrected for the obstacles. Views show this one.
func (e *Engine) ExpectedStart(r *Reservation) work.Time { return e.estimator.expectedStart(r) }

func (pl *placer) expectedStart(r *Reservation) work.Time {
	at, until := r.ExpectedAt(pl.now), pl.lastTermination(r.Parts).Until
	switch {
	case until != 0 && r.preempts():
		return until
	case at == 0 || pl.waitsForBudget(pl.tasks[r.Task]):
		return 0
	}
	return max(at, until)
}

// addPodObstacles corrects the starts of the tasks that wait for an obstacle.
func (es *estimator) addPodObstacles(starts map[work.TaskID]StartEstimate, head []queuedTask) {
	known := budgetSearches{}
	for _, x := range head {
		t := x.task
		if own := t.Reservation(); own != nil && own.preempts() {
			if until := es.lastTermination(own.Parts).Until; until != 0 {
				starts[t.ID] = StartEstimate{Likely: until, Late: until, MaybeSooner: true}
			}
		} else if len(known.inTheWay(es.placer, t)) > 0 {
			starts[t.ID] = StartEstimate{}
		}
	}
}
