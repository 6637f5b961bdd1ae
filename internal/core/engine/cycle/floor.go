package cycle

import "github.com/gpupool/gpupool/internal/core/engine/state"

// placeBesideOthers reports whether it has started a task on GPUs that other programs use.
func (sc *Scheduler) placeBesideOthers(t *state.Task) bool {
	if t.Spec.Request.BesideMiB == 0 || t.Request().GPUs == 0 || !t.IsQueued() ||
		sc.pools.AboveFloor(t) && sc.placer.GathersGPUs(t.Pool) {
		return false
	}
	unhide := sc.placer.HideForbidden(t)
	parts := sc.Cluster.FindBesideOthers(sc.placer.Query(t), sc.foreignMiB)
	fitsSoon := false // Another GPU may be about to be freed.
	if parts != nil {
		_, fitsSoon = sc.placer.FitWithout(t, func(*state.Lease) bool { return false })
	}
	unhide()
	if parts == nil || fitsSoon || sc.placer.WhyPlacementForbidden(t, parts).Code != "" {
		return false
	}
	sc.lifecycle.Place(t, state.Placed{Parts: parts, Loan: sc.placer.LoanFor(t, parts)})
	return true
}

// placeBesideOwner reports whether it has started a model worker on what an owner's jobs leave of a GPU.
func (sc *Scheduler) placeBesideOwner(t *state.Task) bool {
	if !t.IsQueued() {
		return false
	}
	parts := sc.placer.RestBesideOwner(t)
	if parts != nil {
		sc.lifecycle.Place(t, state.Placed{Parts: parts, Loan: sc.placer.LoanFor(t, parts)})
	}
	return parts != nil
}
