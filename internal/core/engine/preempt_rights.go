package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file holds the preemption rules that enforce guaranteed quotas, backfill reservations and priorities within a
// tenant, regardless of how other tenants behave.
//
// The preemptor is the queued task that needs GPUs, and its victims are the tasks that lose theirs. A lease is a task's
// allocation, with one part for each gang member. A parked task is suspended: it has lent its GPUs, but still holds its
// CPUs and memory.

// mayPreemptAt is when the pool's minimum run time stops protecting victim from t. It counts from the victim's start or
// t's arrival, whichever is earlier; otherwise a stream of short tasks could starve t.
func (t *Task) mayPreemptAt(victim *Task) work.Time {
	return min(victim.StartedAt, t.QueuedAt).Add(t.pool.MinRuntime)
}

// noteShieldedBorrowers sets borrowersShieldedUntil for a task within its guaranteed quota.
func (pr *preemptor) noteShieldedBorrowers() {
	if !pr.withinGuarantee {
		return
	}
	t := pr.task
	for _, l := range pr.leases.byKey { // map order is irrelevant: a maximum
		if v := l.task; v.Loan == quotaLoan && v.pool == t.pool && v.Tenant() != t.Tenant() && l.runningSteadily() {
			pr.borrowersShieldedUntil = max(pr.borrowersShieldedUntil, t.mayPreemptAt(v))
		}
	}
}

// goesAfterBorrowers reports whether a victim is spared for as long as tasks that were told that they borrow a quota are.
func (pr *preemptor) goesAfterBorrowers(l *Lease) bool {
	return (l.task.Loan == "" || l.task.Loan == excessLoan) && !pr.borrows(l)
}

// exemptFromHourlyLimitAt is when a task becomes exempt from the pool's hourly limit on preemptions. Without the
// exemption, another tenant could defeat a guarantee by splitting its work into more tasks than the limit allows.
func (t *Task) exemptFromHourlyLimitAt() work.Time {
	return t.QueuedAt.Add(cmp.Or(t.pool.MinRuntime, 10*time.Minute))
}

// mayPreemptMore reports whether the pool's hourly limit allows a task n more victims.
func (t *Task) mayPreemptMore(n int, now work.Time) bool {
	limit := t.pool.PreemptPerHour
	return n == 0 || limit == 0 || countLastHour(t.pool.Preemptions, now)+n <= limit || now >= t.exemptFromHourlyLimitAt()
}

// reclaimAsLastResort repeats the victim search with relaxed rules, for a task that is within its guaranteed quota and
// would gain nothing by waiting. The task may now also:
//
//   - Preempt a task that is larger than its tenant's excess over the guaranteed quota.
//   - Preempt any task, even a parked one, of a tenant that exceeds its guarantee by the last-resort measures of
//     blockingUsage.
//   - Take GPUs that are being freed for a task outside its guaranteed quota.
func (pr *preemptor) reclaimAsLastResort() (recall.Plan, bool) {
	t := pr.task
	pr.retryNoLaterThan(t.QueuedAt.Add(t.pool.MinRuntime))
	if pr.blockedByMinRuntime { // Waiting may help: a victim was spared only for its minimum run time.
		return recall.Plan{}, false
	}

	// During the search, ignore the reservations of other tenants' preemptors that are outside their guaranteed quotas.
	// DeleteFunc removes from the list those that stay in force.
	overridable := pr.suspendReservations(slices.DeleteFunc(slices.Clone(t.pool.Reservations), func(r *Reservation) bool {
		owner := pr.tasks[r.Task]
		return !r.preempts() || owner.Tenant() == t.Tenant() || pr.pools.withinGuarantee(owner)
	}))
	pr.lastResort = true
	plan, ok := pr.chooseVictims()
	ok = ok && len(plan.Victims) > 0

	// Restore those reservations, and then cancel the ones whose GPUs the plan needs.
	pr.reinstateReservations(t.pool, overridable)
	for _, r := range overridable {
		if ok && r.conflictsWith(plan.Parts) {
			pr.emit(ReservationSet{Task: r.Task}) // Without parts, this cancels the reservation.
		}
	}
	return plan, ok
}

// quotasAllow reports whether the victims' tenants are above their guaranteed quotas by enough to lose them all.
func (pr *preemptor) quotasAllow(victims []recall.Victim) bool {
	byTenant := map[string][][]work.Part{}
	for _, v := range victims {
		if !v.UnprotectedByQuota {
			byTenant[v.Tenant] = append(byTenant[v.Tenant], v.Parts)
		}
	}
	for tenant, lost := range byTenant { // map order is irrelevant: the result is a boolean
		protected := pr.pools.protectedFrom(pr.task, tenant) + pr.pools.handoverMilli(tenant)
		if !pr.quota.MayPreempt(tenant, protected, lost, pr.blockingUsage, pr.lastResort) {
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
func (pr *preemptor) blockingUsage(charge quota.Charge, slack int) int {
	usage, t := charge.BlockedMilli-slack, pr.task
	if !pr.lastResort {
		return usage
	}

	r := t.request()
	if r.GPUs > 0 { // The preemptor needs whole GPUs.
		usage = charge.WholeGPUMilli
	} else if pr.quota.Charged(t.Tenant()).WholeGPUMilli < pr.quota.Guarantee(t.Tenant()) {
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

// assumePendingChanges adjusts quota usage as if closing leases were already released and booked GPUs already claimed,
// until undo is called.
func (pe *preemption) assumePendingChanges() (undo func()) {
	adjust := func(sign int) {
		for _, l := range pe.leases.byKey { // map order is irrelevant: sums of whole numbers
			if l.Closing {
				pe.quota.ChargeWithUndo(l.tenant(), l.heldParts(), -sign)
			}
		}
		for _, b := range pe.placer.bookings.All() {
			if b.All {
				continue
			}
			// gpusOnly drops the sizes of the slices, which makes the ledger count them as claims: GPUs that the
			// tenant has a right to, but does not hold.
			pe.quota.ChargeWithUndo(b.Tenant, gpusOnly(pe.placer.guarantees.wholeParts(pe.placer.bookings.GPUs(b))), sign)
		}
	}
	adjust(1)
	return func() { adjust(-1) }
}

// preemptsUnconditionally reports whether v may be preempted regardless of quotas and the minimum run time: v borrows
// the models' floor, or v backfilled the preemptor's reservation and has run past its start, or v has the same
// tenant and a lower priority.
func (pr *preemptor) preemptsUnconditionally(v *Task) bool {
	return pr.lentFloorTo(v) || pr.checkBackfillOverrun(v) || pr.includeLowerPriority && pr.task.mayPreemptByPriority(v)
}

func (pr *preemptor) lentFloorTo(v *Task) bool { return pr.reclaimsFloor && v.Loan == floorLoan }

// checkBackfillOverrun reports whether v backfilled the preemptor's reservation and is still running at the
// reservation's start (Backfill.Until). If that time is still ahead, it schedules the next victim search for no later.
func (pr *preemptor) checkBackfillOverrun(v *Task) bool {
	if !pr.reservationOverstayed || !pr.borrowsFrom(v.lease, pr.task) {
		return false
	}
	pr.retryNoLaterThan(v.Backfill.Until)
	return pr.now >= v.Backfill.Until
}

// hostsWithBackfillOverrun lists the hosts of the preemptor's reservation if a task there has backfilled it and is
// overdue.
func (pr *preemptor) hostsWithBackfillOverrun() (hosts []int) {
	r := pr.task.Reservation()
	if r == nil {
		return nil
	}
	overdue := func(l *Lease) bool { return pr.borrowsFrom(l, pr.task) && pr.now >= l.task.Backfill.Until }
	hostHasOverdue := func(p work.Part) bool { return slices.ContainsFunc(pr.leases.onHost[p.Host], overdue) }
	if !slices.ContainsFunc(r.Parts, hostHasOverdue) {
		return nil
	}
	for _, p := range r.Parts {
		hosts = append(hosts, p.Host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// mayPreemptByPriority reports whether a task may preempt another by priority. Priority never preempts across tenants.
func (t *Task) mayPreemptByPriority(victim *Task) bool {
	// An adopted workload is a set of Kubernetes pods. If it has a lower SubPriority, it is evicted even if it is
	// non-preemptible, as kube-scheduler would do.
	evictable := !victim.nonPreemptible() || (victim.Spec.AdoptedWorkload != "" && victim.Spec.SubPriority < t.Spec.SubPriority)
	return t.preemptsLower() && victim.Tenant() == t.Tenant() && t.Spec.Outranks(victim.Spec) && evictable
}

func (t *Task) preemptsLower() bool {
	return t.Spec.Preempts == work.PreemptLower || t.Spec.Preempts == "" && t.pool.PreemptLower
}

// lowerPriorityLeases lists the leases that a task may preempt by priority, lowest priority and newest first.
func (pe *preemption) lowerPriorityLeases(t *Task) (out []*Lease) {
	if !t.preemptsLower() {
		return nil
	}
	for _, l := range pe.leases.byKey { // map order is irrelevant: sorted below
		if t.mayPreemptByPriority(l.task) && l.phase() != PhaseParked {
			out = append(out, l)
		}
	}
	slices.SortFunc(out, func(a, b *Lease) int {
		x, y := a.task.Spec, b.task.Spec
		// A larger Priority value is less urgent. Within one priority, a smaller SubPriority is less urgent.
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(x.SubPriority, y.SubPriority),
			cmp.Compare(b.Since, a.Since), b.compare(a))
	})
	return out
}

// preemptForQuotaLimit preempts by priority for a task that its tenant's quota limit blocks, and reports whether it
// did. It finds a place first, and then adds victims until the limit allows the task.
func (pe *preemption) preemptForQuotaLimit(t *Task) bool {
	if !t.preemptsLower() || !t.IsQueued() || !pe.quota.HasLimits(t.Tenant()) ||
		pe.now < t.nextPreemptAt || // Its last search was too recent.
		t.request().NeedsNoGPU() {
		return false
	}
	lower := pe.lowerPriorityLeases(t)
	if len(lower) == 0 {
		return false
	}

	pr := &preemptor{preemption: pe, task: t, hasLowerPriorityVictims: true, includeLowerPriority: true, retryAt: never}
	q := pe.placer.query(t)
	clear(q.BlockedModels) // Victims can free the quota for any model that the tenant may use at all.
	for _, m := range pe.cluster.CandidateModels(q.Pool, q.Request) {
		if !pe.quota.MayEverUse(q.Tenant, pe.cluster.ModelAt(m).Key, pe.minMilli(t)) {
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
func (pr *preemptor) addVictims(plan recall.Plan, candidates []*Lease, sufficient func([]recall.Victim, []work.Part) bool) ([]recall.Victim, bool) {
	victims := plan.Victims
	for _, l := range candidates {
		if sufficient(victims, plan.Parts) {
			break
		}
		c, ok := pr.candidate(l.owner(0))
		extended := append(slices.Clip(victims), recall.Victim{Owner: l.owner(0), Candidate: c})
		alreadyVictim := slices.ContainsFunc(victims, func(v recall.Victim) bool { return v.Owner == l.owner(0) })
		if ok && !alreadyVictim && pr.quotasAllow(extended) {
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
func (pr *preemptor) withinLimitsWithout(victims []recall.Victim, parts []work.Part) bool {
	t := pr.task
	for _, v := range victims {
		// A victim that loses its current lease no longer counts as a running task. One that is parked still does.
		if l := pr.leaseOf(v.Owner); l.task.lease == l && v.Action != work.MovePark {
			pr.quota.AddUsage(v.Tenant, quota.Usage{Running: -1})
			defer pr.quota.AddUsage(v.Tenant, quota.Usage{Running: 1}) //nolint:gocritic // All victims are gone until it returns.
		}
		defer pr.quota.ChargeWithUndo(v.Tenant, v.Parts, -1)() //nolint:gocritic // The same.
	}
	return pr.placer.whyBlocked(t).Code == "" && pr.placer.whyPlacementForbidden(t, parts).Code == ""
}

// awaitsOwnQuota reports whether r's task is still waiting for victims of its own tenant to release their quota.
func (pe *preemption) awaitsOwnQuota(r *Reservation) bool {
	return slices.ContainsFunc(r.OtherVictims, func(id work.TaskID) bool {
		v := pe.tasks[id]
		if v == nil || v.newestLease == nil || v.Tenant() != pe.tasks[r.Task].Tenant() {
			return false
		}
		releasing, _ := v.newestLease.releasing()
		return releasing
	})
}
