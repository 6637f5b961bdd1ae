package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/work"
)

// exclusion is some GPUs that a task may not use, and the kind of claim or rule that keeps them from it.
type exclusion struct {
	by   obstacle
	gpus []int
}

// exclusions is the one answer to which GPUs a task may not use. Placement, reasons and views all ask it.
// Reservations are not listed: they hold CPUs and memory too, so placement itself keeps them.
func (pl *placer) exclusions(t *Task) [5]exclusion {
	var overLimit []int
	if !t.IsParked() {
		overLimit, _ = pl.overLimitGPUs(t)
	} else if p := t.lease.Parts[0]; pl.needsOriginalGPUs(t) {
		overLimit = slices.DeleteFunc(slices.Clone(pl.hostAt(p.Host).GPUs), p.heldBeforeParking)
	}
	return [...]exclusion{
		{byLimit, overLimit},
		{byBooking, pl.bookedGPUs(t)},
		{byParkedTask, pl.forbiddenLentGPUs(t)},
		{byFloor, pl.forbiddenFloorGPUs(t)},
		{byHardware, append(pl.unlistedGPUs(t), pl.taintedGPUs(t)...)},
	}
}

// excludedGPUs lists the GPUs that a task could not use even if some kinds of claim were lifted.
func (pl *placer) excludedGPUs(t *Task, lifted ...obstacle) (gpus []int) {
	for _, x := range pl.exclusions(t) {
		if !slices.Contains(lifted, x.by) {
			gpus = append(gpus, x.gpus...)
		}
	}
	return gpus
}

// hideForbidden hides a task's excluded GPUs from placement, until unhide is called.
func (pl *placer) hideForbidden(t *Task) (unhide func()) {
	return pl.hideFromPlacement(pl.excludedGPUs(t))
}

// forbiddenLentGPUs lists the GPUs of parked tasks that t may not use, because it would not return them. Those that its
// tenant has booked are no loan.
func (pl *placer) forbiddenLentGPUs(t *Task) (gpus []int) {
	if len(pl.leases.parkedTasksByGPU) == 0 || t.mayBorrowParked() {
		return nil
	}
	for g, lenders := range pl.leases.parkedTasksByGPU { // map order is irrelevant: a set
		isOwnBooking := func(b *booking.Entry) bool {
			return b.Tenant == t.Tenant() && b.From <= pl.now && pl.now < b.To && slices.Contains(b.GPUs, g)
		}
		hasClaimToo := slices.Contains(lenders, t) && !t.hasLostClaim()
		if !hasClaimToo && pl.claimant(g, t) != nil && !slices.ContainsFunc(pl.bookings.All(), isOwnBooking) {
			gpus = append(gpus, g)
		}
	}
	return gpus
}

// overridesClaim reports whether t may keep the GPUs of a parked task. It may if they were reserved for t before that task
// got them, or if its guaranteed quota would let it preempt that task. Otherwise another tenant could defeat a
// reservation or a guarantee by parking tasks.
func (pl *placer) overridesClaim(t, lender *Task) bool {
	name := lender.Tenant()
	isAboveGuarantee := pl.quota.Charged(name).WholeGPUMilli > pl.pools.protectedFrom(t, name)
	if lender.hasLostClaim() {
		isAboveGuarantee = !pl.pools.withinGuarantee(lender)
	}
	return lender.Backfill.For == t.ID || isAboveGuarantee && !lender.nonPreemptible() && pl.pools.withinGuarantee(t)
}

// keepsLentGPUs reports whether t, if it started on parts, would hold another task's lent GPUs without being a borrower.
func (pl *placer) keepsLentGPUs(t *Task, parts []work.Part) bool {
	isOther := func(lender *Task) bool { return lender != t }
	return anyGPU(parts, func(g int) bool { return slices.ContainsFunc(pl.leases.parkedTasksByGPU[g], isOther) }) && !t.mayBorrowParked()
}

// needsOriginalGPUs reports whether a woken task must resume on the GPUs that it had before parking: either the driver
// cannot resume it on others, or the old and new GPUs together would exceed its tenant's quota limit. One that has lost
// its claim is first only for those GPUs, so it gets others only if no task waits, or if its own are out of service.
func (pl *placer) needsOriginalGPUs(t *Task) bool {
	if t.PinnedToOriginalGPUs {
		return true
	}
	if t.hasLostClaim() {
		isOutOfService := func(g int) bool { return !pl.inService(pl.gpuAt(g)) }
		return t.pool.queue.Len() > 1 && !anyGPU(t.lease.Parts[0].originalParts(), isOutOfService)
	}
	if !pl.quota.HasLimits(t.Tenant()) {
		return false
	}
	original := t.lease.Parts[0].originalParts()
	// Drop the task's claim on its old GPUs until this returns, and check whether as many new ones fit the limit.
	defer pl.quota.ChargeWithUndo(t.Tenant(), gpusOnly(original), -1)()
	_, reason := pl.quota.OverLimitGPUs(t.Tenant(), original[0].Milli())
	return reason.Code != ""
}
