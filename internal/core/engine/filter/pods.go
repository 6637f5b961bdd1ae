package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// WaitsForBudget reports whether a PodDisruptionBudget protects a task that is in t's way.
func (pl *Placer) WaitsForBudget(t *state.Task) bool { return len(pl.BudgetsInTheWay(t)) > 0 }

// BudgetsInTheWay lists the borrowers that a task within its guaranteed quota could preempt, but for their budgets. It is
// empty if other borrowers would make room.
func (pl *Placer) BudgetsInTheWay(t *state.Task) []work.TaskID {
	if len(pl.PDBProtected) == 0 || pl.PodObstacles.BudgetsUnknown || !t.IsQueued() {
		return nil
	}
	if own := t.Reservation(); own != nil && own.Preempts() || t.Request().NeedsNoGPU() || !pl.Pools.WithinGuarantee(t) {
		return nil
	}
	defer pl.LiftReservations(t.Pool)()
	defer pl.HideForbidden(t)()
	if _, ok := pl.FitWithout(t, func(l *state.Lease) bool { return pl.BorrowsGuaranteeOf(t, l) }); ok {
		return nil
	}
	plan, ok := pl.FitWithout(t, func(l *state.Lease) bool { return pl.isBorrowerFor(t, l) })
	if !ok {
		return nil
	}
	return slices.DeleteFunc(TasksOf(plan.Victims), func(id work.TaskID) bool { return !pl.PDBProtected[id] })
}

// isBorrowerFor reports whether a lease is preemptible, and above the guaranteed quota that its tenant holds against t.
func (pl *Placer) isBorrowerFor(t *state.Task, l *state.Lease) bool {
	return !l.OwningTask.NonPreemptible() && !pl.Quota.SameParty(l.Tenant(), t.Tenant()) &&
		pl.Quota.Charged(pl.Quota.PartyOf(l.Tenant())).BlockedMilli > pl.Pools.ProtectedFrom(t, l.Tenant())
}

// AwaitedTermination is LastTermination for the GPUs that are reserved for a task, or else for those that it would fit
// on once all stopping tasks have gone.
func (pl *Placer) AwaitedTermination(t *state.Task) work.Termination {
	if !pl.mayHaveLongTermination() {
		return work.Termination{}
	}
	if own := t.Reservation(); own != nil {
		return pl.LastTermination(own.Parts)
	}
	plan, _ := pl.FitWithout(t, func(*state.Lease) bool { return false })
	return pl.LastTermination(plan.Parts)
}

// mayHaveLongTermination spares a search for each explanation, since some pod of a busy cluster is always terminating.
func (pl *Placer) mayHaveLongTermination() bool {
	for id, end := range pl.PodObstacles.Terminating { // map order is irrelevant: any will do
		if t := pl.Tasks[id]; t != nil && end.Grace > pl.Grace(t) {
			return true
		}
	}
	return false
}

// ExpectedStart is when a reservation's task should start, given the pods that must end first. It is 0 if unknown.
func (pl *Placer) ExpectedStart(r *state.Reservation) work.Time {
	at, until := r.ExpectedAt(pl.Now), pl.LastTermination(r.Parts).Until
	switch {
	case until != 0 && r.Preempts():
		return until
	case at == 0 || pl.WaitsForBudget(pl.Tasks[r.Task]):
		return 0
	}
	return max(at, until)
}
