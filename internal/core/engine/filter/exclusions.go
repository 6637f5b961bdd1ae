package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Exclusion is some GPUs that a task may not use, and the kind of claim or rule that keeps them from it.
type Exclusion struct {
	By   Obstacle
	GPUs []int
}

// Exclusions is the one answer to which GPUs a task may not use. Placement, reasons and views all ask it.
// Reservations are not listed: they hold CPUs and memory too, so placement itself keeps them.
func (pl *Placer) Exclusions(t *state.Task) [5]Exclusion {
	var overLimit []int
	if !t.IsParked() {
		overLimit = pl.overLimitGPUs(t)
	} else if p := t.CurrentLease.Parts[0]; pl.needsOriginalGPUs(t) {
		overLimit = slices.DeleteFunc(slices.Clone(pl.HostAt(p.Host).GPUs), p.HeldBeforeParking)
	}
	return [...]Exclusion{
		{ByLimit, overLimit},
		{ByBooking, pl.BookedGPUs(t)},
		{ByParkedTask, pl.ForbiddenLentGPUs(t)},
		{ByFloor, pl.forbiddenFloorGPUs(t)},
		{ByHardware, append(pl.unlistedGPUs(t), pl.TaintedGPUs(t)...)},
	}
}

// ExcludedGPUs lists the GPUs that a task could not use even if some kinds of claim were lifted.
func (pl *Placer) ExcludedGPUs(t *state.Task, lifted ...Obstacle) (gpus []int) {
	for _, x := range pl.Exclusions(t) {
		if !slices.Contains(lifted, x.By) {
			gpus = append(gpus, x.GPUs...)
		}
	}
	return gpus
}

// HideForbidden hides a task's excluded GPUs from placement, until unhide is called.
func (pl *Placer) HideForbidden(t *state.Task) (unhide func()) {
	return pl.HideFromPlacement(pl.ExcludedGPUs(t))
}

// ForbiddenLentGPUs lists the GPUs of parked tasks that t may not use, because it would not return them. Those that its
// tenant has booked are no loan.
func (pl *Placer) ForbiddenLentGPUs(t *state.Task) (gpus []int) {
	if len(pl.Leases.ParkedTasksByGPU) == 0 || t.MayBorrowParked() {
		return nil
	}
	for g, lenders := range pl.Leases.ParkedTasksByGPU { // map order is irrelevant: a set
		isOwnBooking := func(b *calendar.Entry) bool {
			return b.Tenant == t.Tenant() && b.From <= pl.Now && pl.Now < b.To && slices.Contains(b.GPUs, g)
		}
		hasClaimToo := slices.Contains(lenders, t) && !t.HasLostClaim()
		if !hasClaimToo && pl.Claimant(g, t) != nil && !slices.ContainsFunc(pl.Bookings.All(), isOwnBooking) {
			gpus = append(gpus, g)
		}
	}
	return gpus
}

// OverridesClaim reports whether t may keep the GPUs of a parked task. It may if they were reserved for t before that task
// got them, or if its guaranteed quota would let it preempt that task. Otherwise another tenant could defeat a
// reservation or a guarantee by parking tasks.
func (pl *Placer) OverridesClaim(t, lender *state.Task) bool {
	name := pl.Quota.PartyOf(lender.Tenant())
	isAboveGuarantee := pl.Quota.Charged(name).WholeGPUMilli > pl.Pools.ProtectedFrom(t, name)
	if lender.HasLostClaim() {
		isAboveGuarantee = !pl.Pools.WithinGuarantee(lender)
	}
	mayBePreempted := !lender.NonPreemptible() && !pl.Quota.AreMates(lender.Tenant(), t.Tenant())
	return lender.Backfill.For == t.ID || isAboveGuarantee && mayBePreempted && pl.Pools.WithinGuarantee(t)
}

// KeepsLentGPUs reports whether t, if it started on parts, would hold another task's lent GPUs without being a borrower.
func (pl *Placer) KeepsLentGPUs(t *state.Task, parts []work.Part) bool {
	isOther := func(lender *state.Task) bool { return lender != t }
	return state.AnyGPU(parts, func(g int) bool { return slices.ContainsFunc(pl.Leases.ParkedTasksByGPU[g], isOther) }) && !t.MayBorrowParked()
}

// needsOriginalGPUs reports whether a woken task must resume on the GPUs that it had before parking: either the driver
// cannot resume it on others, or the old and new GPUs together would exceed its tenant's quota limit. One that has lost
// its claim is first only for those GPUs, so it gets others only if no task waits, or if its own are out of service.
func (pl *Placer) needsOriginalGPUs(t *state.Task) bool {
	if t.PinnedToOriginalGPUs {
		return true
	}
	if t.HasLostClaim() {
		isOutOfService := func(g int) bool { return !pl.InService(pl.GPUAt(g)) }
		return t.Pool.Queue.Len() > 1 && !state.AnyGPU(t.CurrentLease.Parts[0].OriginalParts(), isOutOfService)
	}
	if !pl.Quota.HasLimits(t.Tenant()) {
		return false
	}
	original := t.CurrentLease.Parts[0].OriginalParts()
	// Drop the task's claim on its old GPUs until this returns, and check whether as many new ones fit the limit.
	defer pl.Quota.ChargeWithUndo(t.Tenant(), state.GPUsOnly(original), -1)()
	for entry := range pl.Quota.Levels(t.Tenant()) {
		if pl.Quota.Overcharge(entry, original[0].Milli()).Reason.Code != "" {
			return true
		}
	}
	return false
}
