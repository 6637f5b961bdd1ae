package preempt

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
)

// awaitsMoves reports whether a guarantee's only victims are spare workers, and there is time to move their models.
func (pr *Preemptor) awaitsMoves(plan recall.Plan) bool {
	t := pr.Task
	if !pr.WithinGuarantee || pr.Now >= t.GuaranteeDueAt() || allVictimsAlreadyLeaving(plan) {
		return false
	}
	for _, v := range plan.Victims {
		if v.Action != state.AlreadyLeaving && !pr.placer.Reclaimable(pr.LeaseOf(v.Owner)) {
			return false
		}
	}
	pr.retryNoLaterThan(t.GuaranteeDueAt())
	return len(pr.placer.WorkersInTheWay(t, filter.NoneIsIdle).Victims) > 0
}

// mayBeDownFor reports whether a host is one that a successor avoids because its predecessor went missing there. A job
// on it would be preempted for nothing.
func (pe *Policy) mayBeDownFor(successor *state.Task, host int) bool {
	return slices.Contains(successor.Spec.AvoidHosts, pe.HostAt(host).Info.Name) &&
		slices.ContainsFunc(pe.leases.OnHost[host], (*state.Lease).IsReplaced)
}
