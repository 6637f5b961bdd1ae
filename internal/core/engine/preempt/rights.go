package preempt

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file holds the preemption rules that enforce guaranteed quotas, backfill reservations and priorities within a
// tenant, regardless of how other tenants behave.
//
// The preemptor is the queued task that needs GPUs, and its victims are the tasks that lose theirs. A lease is a task's
// allocation, with one part for each gang member. A parked task is suspended: it has lent its GPUs, but still holds its
// CPUs and memory.

// noteShieldedBorrowers sets borrowersShieldedUntil for a task within its guaranteed quota.
func (pr *Preemptor) noteShieldedBorrowers() {
	if !pr.WithinGuarantee {
		return
	}
	t := pr.Task
	for _, l := range pr.leases.ByKey { // map order is irrelevant: a maximum
		if v := l.OwningTask; v.Loan == state.QuotaLoan && v.Pool == t.Pool && !pr.quota.SameParty(v.Tenant(), t.Tenant()) && l.RunningSteadily() {
			pr.borrowersShieldedUntil = max(pr.borrowersShieldedUntil, t.MayPreemptAt(v))
		}
	}
}

// goesAfterBorrowers reports whether a victim is spared for as long as tasks that were told that they borrow a quota are.
func (pr *Preemptor) goesAfterBorrowers(l *state.Lease) bool {
	return (l.OwningTask.Loan == "" || l.OwningTask.Loan == state.ExcessLoan) && !pr.Borrows(l)
}

// reclaimAsLastResort repeats the victim search with relaxed rules, for a task that is within its guaranteed quota and
// would gain nothing by waiting. The task may now also:
//
//   - Preempt a task that is larger than its tenant's excess over the guaranteed quota.
//   - Preempt any task, even a parked one, of a tenant that exceeds its guarantee by the last-resort measures of
//     blockingUsage.
//   - Take GPUs that are being freed for a task outside its guaranteed quota.
func (pr *Preemptor) reclaimAsLastResort() (recall.Plan, bool) {
	t := pr.Task
	pr.retryNoLaterThan(t.QueuedAt.Add(t.Pool.MinRuntime))
	if pr.blockedByMinRuntime { // Waiting may help: a victim was spared only for its minimum run time.
		return recall.Plan{}, false
	}

	// During the search, ignore the reservations of other tenants' preemptors that are outside their guaranteed quotas.
	// DeleteFunc removes from the list those that stay in force.
	overridable := pr.SuspendReservations(slices.DeleteFunc(slices.Clone(t.Pool.Reservations), func(r *state.Reservation) bool {
		owner := pr.Tasks[r.Task]
		return !r.Preempts() || pr.quota.SameParty(owner.Tenant(), t.Tenant()) || pr.pools.WithinGuarantee(owner)
	}))
	pr.LastResort = true
	plan, ok := pr.ChooseVictims()
	ok = ok && len(plan.Victims) > 0

	// Restore those reservations, and then cancel the ones whose GPUs the plan needs.
	pr.ReinstateReservations(t.Pool, overridable)
	for _, r := range overridable {
		if ok && r.ConflictsWith(plan.Parts) {
			pr.Emit(state.ReservationSet{Task: r.Task}) // Without parts, this cancels the reservation.
		}
	}
	return plan, ok
}

// QuotasAllow reports whether the victims' parties are above their guaranteed quotas by enough to lose them all.
func (pr *Preemptor) QuotasAllow(victims []recall.Victim) bool {
	byParty := map[string][][]work.Part{}
	for _, v := range victims {
		if !v.UnprotectedByQuota {
			party := pr.quota.PartyOf(v.Tenant)
			byParty[party] = append(byParty[party], v.Parts)
		}
	}
	for party, lost := range byParty { // map order is irrelevant: the result is a boolean
		protected := pr.pools.ProtectedFrom(pr.Task, party) + pr.pools.HandoverMilli(party)
		if !pr.quota.MayPreempt(party, protected, lost, pr.blockingUsage, pr.LastResort) {
			return false
		}
	}
	return true
}

// blockingUsage is how much capacity a tenant with this charge makes unavailable to the preemptor, in thousandths of a
// GPU. slack is the distance from the tenant's guarantee up to whole GPUs, such as 500 for a guarantee of 1500. It is
// subtracted so that two tenants that are guaranteed half a GPU each do not preempt each other in a loop.
//
// Normally only the capacity that no other request can use counts. As a last resort, every GPU of which the tenant has
// any part may count in full, and so do its CPU and memory if the preemptor needs those. For example, two half-GPU MIG
// instances on two GPUs have a BlockedMilli of about 1000. Their WholeGPUMilli is 2000, because a task that needs whole
// GPUs can use neither GPU.
func (pr *Preemptor) blockingUsage(charge quota.Charge, slack int) int {
	usage, t := charge.BlockedMilli-slack, pr.Task
	if !pr.LastResort {
		return usage
	}

	r := t.Request()
	if r.GPUs > 0 { // The preemptor needs whole GPUs.
		usage = charge.WholeGPUMilli
	} else if pr.quota.Charged(pr.quota.PartyOf(t.Tenant())).WholeGPUMilli < pr.quota.Guarantee(t.Tenant()) {
		// It needs a fraction, and its own tenant is on fewer GPUs than it is guaranteed.
		usage = charge.WholeGPUMilli - slack
	}

	if r.CPUMilli > 0 {
		usage = max(usage, charge.CPUAsGPUMilli)
	}
	if r.MemMiB > 0 {
		usage = max(usage, charge.MemoryAsGPUMilli)
	}
	return usage
}

// AssumePendingChanges adjusts quota usage as if closing leases were already released and booked GPUs already claimed,
// until undo is called.
func (pe *Policy) AssumePendingChanges() (undo func()) {
	adjust := func(sign int) {
		for _, l := range pe.leases.ByKey { // map order is irrelevant: sums of whole numbers
			if l.Closing {
				pe.quota.ChargeWithUndo(l.Tenant(), l.HeldParts(), -sign)
			}
		}
		for _, b := range pe.placer.Bookings.All() {
			if b.All {
				continue
			}
			// GPUsOnly drops the sizes of the slices, which makes the ledger count them as claims: GPUs that the
			// tenant has a right to, but does not hold.
			pe.quota.ChargeWithUndo(b.Tenant, state.GPUsOnly(pe.placer.Guarantees.WholeParts(pe.placer.Bookings.GPUs(b))), sign)
		}
	}
	adjust(1)
	return func() { adjust(-1) }
}

// preemptsUnconditionally reports whether v may be preempted regardless of quotas and the minimum run time: v borrows
// the models' floor, or v backfilled the preemptor's reservation and has run past its start, or v has the same
// tenant and a lower priority.
func (pr *Preemptor) preemptsUnconditionally(v *state.Task) bool {
	return pr.lentFloorTo(v) || pr.checkBackfillOverrun(v) || pr.includeLowerPriority && pr.Task.MayPreemptByPriority(v)
}

func (pr *Preemptor) lentFloorTo(v *state.Task) bool {
	return pr.reclaimsFloor && v.Loan == state.FloorLoan
}

// checkBackfillOverrun reports whether v backfilled the preemptor's reservation and is still running at the
// reservation's start (Backfill.Until). If that time is still ahead, it schedules the next victim search for no later.
func (pr *Preemptor) checkBackfillOverrun(v *state.Task) bool {
	if !pr.reservationOverstayed || !pr.BorrowsFrom(v.CurrentLease, pr.Task) {
		return false
	}
	pr.retryNoLaterThan(v.Backfill.Until)
	return pr.Now >= v.Backfill.Until
}

// hostsWithBackfillOverrun lists the hosts of the preemptor's reservation if a task there has backfilled it and is
// overdue.
func (pr *Preemptor) hostsWithBackfillOverrun() (hosts []int) {
	r := pr.Task.Reservation()
	if r == nil {
		return nil
	}
	overdue := func(l *state.Lease) bool { return pr.BorrowsFrom(l, pr.Task) && pr.Now >= l.OwningTask.Backfill.Until }
	hostHasOverdue := func(p work.Part) bool { return slices.ContainsFunc(pr.leases.OnHost[p.Host], overdue) }
	if !slices.ContainsFunc(r.Parts, hostHasOverdue) {
		return nil
	}
	for _, p := range r.Parts {
		hosts = append(hosts, p.Host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// lowerPriorityLeases lists the leases that a task may preempt by priority, lowest priority and newest first.
func (pe *Policy) lowerPriorityLeases(t *state.Task) (out []*state.Lease) {
	if !t.PreemptsLower() {
		return nil
	}
	for _, l := range pe.leases.ByKey { // map order is irrelevant: sorted below
		if t.MayPreemptByPriority(l.OwningTask) && l.Phase() != state.PhaseParked {
			out = append(out, l)
		}
	}
	slices.SortFunc(out, func(a, b *state.Lease) int {
		x, y := a.OwningTask.Spec, b.OwningTask.Spec
		// A larger Priority value is less urgent. Within one priority, a smaller SubPriority is less urgent.
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(x.SubPriority, y.SubPriority),
			cmp.Compare(b.Since, a.Since), b.Compare(a))
	})
	return out
}

// PreemptForQuotaLimit preempts by priority for a task that its tenant's quota limit blocks, and reports whether it
// did. It finds a place first, and then adds victims until the limit allows the task.
func (pe *Policy) PreemptForQuotaLimit(t *state.Task) bool {
	if !t.PreemptsLower() || !t.IsQueued() || !pe.quota.HasLimits(t.Tenant()) ||
		pe.Now < t.NextPreemptAt || // Its last search was too recent.
		t.Request().NeedsNoGPU() {
		return false
	}
	lower := pe.lowerPriorityLeases(t)
	if len(lower) == 0 {
		return false
	}

	pr := &Preemptor{Policy: pe, Task: t, hasLowerPriorityVictims: true, includeLowerPriority: true, retryAt: state.Never}
	q := pe.placer.Query(t)
	clear(q.BlockedModels) // Victims can free the quota for any model that the tenant may use at all.
	for _, m := range pe.Cluster.CandidateModels(q.Pool, q.Request) {
		if !pe.quota.MayEverUse(q.Tenant, pe.Cluster.ModelAt(m).Key, pe.MinMilli(t)) {
			q.BlockedModels[m] = true
		}
	}

	plan, ok := pr.search(q)
	if ok {
		plan.Victims, ok = pr.addVictims(plan, lower, pr.withinLimitsWithout)
	}
	return pr.executePlan(plan, ok)
}

// addVictims extends a plan's victims with leases from candidates until sufficient returns true, then drops the
// additions that are not needed. It reports false if the candidates do not suffice.
func (pr *Preemptor) addVictims(plan recall.Plan, candidates []*state.Lease, sufficient func([]recall.Victim, []work.Part) bool) ([]recall.Victim, bool) {
	victims := plan.Victims
	for _, l := range candidates {
		if sufficient(victims, plan.Parts) {
			break
		}
		c, ok := pr.candidate(l.Owner(0))
		extended := append(slices.Clip(victims), recall.Victim{Owner: l.Owner(0), Candidate: c})
		alreadyVictim := slices.ContainsFunc(victims, func(v recall.Victim) bool { return v.Owner == l.Owner(0) })
		if ok && !alreadyVictim && pr.QuotasAllow(extended) {
			victims = extended
		}
	}
	if !sufficient(victims, plan.Parts) {
		return nil, false
	}

	// A later addition may have made an earlier one unnecessary.
	for i := len(victims) - 1; i >= len(plan.Victims); i-- {
		if fewer := slices.Delete(slices.Clone(victims), i, i+1); sufficient(fewer, plan.Parts) {
			victims = fewer
		}
	}
	return victims, true
}

// withinLimitsWithout reports whether quota limits would allow the preemptor to take parts once the victims are gone.
// It subtracts the victims from the quota ledger for the check, and the deferred calls add them back.
func (pr *Preemptor) withinLimitsWithout(victims []recall.Victim, parts []work.Part) bool {
	t := pr.Task
	for _, v := range victims {
		// A victim that loses its current lease no longer counts as a running task. One that is parked still does.
		if l := pr.LeaseOf(v.Owner); l.OwningTask.CurrentLease == l && v.Action != work.MovePark {
			pr.quota.AddUsage(v.Tenant, quota.Usage{Running: -1})
			defer pr.quota.AddUsage(v.Tenant, quota.Usage{Running: 1}) //nolint:gocritic // All victims are gone until it returns.
		}
		defer pr.quota.ChargeWithUndo(v.Tenant, v.Parts, -1)() //nolint:gocritic // The same.
	}
	return pr.placer.WhyBlocked(t).Code == "" && pr.placer.WhyPlacementForbidden(t, parts).Code == ""
}

// AwaitsOwnQuota reports whether r's task is still waiting for victims of its own tenant to release their quota.
func (pe *Policy) AwaitsOwnQuota(r *state.Reservation) bool {
	return slices.ContainsFunc(r.OtherVictims, func(id work.TaskID) bool {
		v := pe.Tasks[id]
		if v == nil || v.NewestLease == nil || v.Tenant() != pe.Tasks[r.Task].Tenant() {
			return false
		}
		releasing, _ := v.NewestLease.Releasing()
		return releasing
	})
}

// respectsLatencyReserve reports whether the preemptor stays out of the latency reserve once the victims have left.
// parts is the allocation that it would get. If it takes 4 GPUs and its training victims free 3, training grows by 1
// GPU.
func (pr *Preemptor) respectsLatencyReserve(victims []recall.Victim, parts []work.Part) bool {
	netMilli := work.TotalMilli(parts)
	for _, v := range victims {
		// A victim that restarts elsewhere (RestartAs) is not counted as freeing capacity. One that shrinks keeps
		// ShrinkTo.
		if v.RestartAs == nil && pr.TrainsIn(pr.Task.Pool, pr.LeaseOf(v.Owner)) {
			netMilli -= work.TotalMilli(v.Parts) - state.Milli(v.ShrinkTo)
		}
	}
	return !pr.OverLatencyReserve(pr.Task, netMilli)
}
