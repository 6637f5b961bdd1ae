package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file makes three rights hold whatever the neighbours do: a guaranteed quota, a reservation, and a tenant's own
// priorities.

// sparesUntil is how long the minimum run time protects v from t. It counts from t's arrival at the latest, or a stream
// of short tasks could keep t waiting for ever.
func (t *Task) sparesUntil(v *Task) work.Time { return min(v.Started, t.Queued).Add(t.pool.MinRuntime) }

// hourlyLimitEnds is when the pool's hourly limit on preemptions stops delaying a task. Without that, a neighbour could
// defeat a guarantee by splitting its work into more tasks than the limit allows.
func (t *Task) hourlyLimitEnds() work.Time {
	return t.Queued.Add(cmp.Or(t.pool.MinRuntime, 10*time.Minute))
}

// mayPreemptMore reports whether the pool's hourly limit allows a task n more victims.
func (t *Task) mayPreemptMore(n int, now work.Time) bool {
	most := t.pool.PreemptPerHour
	return n == 0 || most == 0 || countLastHour(t.pool.Preemptions, now)+n <= most || now >= t.hourlyLimitEnds()
}

// reclaimAsLastResort searches again for a task within its guaranteed quota, once waiting cannot help. It may now take:
//
//   - a task that is larger than what its tenant holds above its guaranteed quota;
//   - tasks, even parked ones, of a tenant that is above its guaranteed quota by any measure of its charge (keptFrom);
//   - GPUs that are being freed for a task without such a right, whose reservation is then cancelled.
func (x *preemptor) reclaimAsLastResort() (recall.Plan, bool) {
	pe, t := x.pe, x.task
	x.retryNoLaterThan(t.Queued.Add(t.pool.MinRuntime))
	if x.sawProtected {
		return recall.Plan{}, false
	}
	weaker := pe.suspendAll(slices.DeleteFunc(slices.Clone(t.pool.Reservations), func(r *Reservation) bool {
		owner := pe.tasks[r.Task]
		return !r.preempts() || owner.Spec.Tenant == t.Spec.Tenant || pe.pools.withinGuarantee(owner)
	}))
	x.lastResort = true
	plan, ok := x.chooseVictims()
	ok = ok && len(plan.From) > 0
	pe.reinstate(t.pool, weaker)
	for _, r := range weaker {
		if ok && r.conflictsWith(plan.Parts) {
			pe.emit(Reserved{Task: r.Task})
		}
	}
	return plan, ok
}

// quotasAllow reports whether the victims' tenants are above their guaranteed quotas by enough to lose them all.
func (x *preemptor) quotasAllow(victims []recall.Victim) bool {
	byTenant := map[string][][]work.Part{}
	for _, v := range victims {
		if !v.OutsideQuota {
			byTenant[v.Tenant] = append(byTenant[v.Tenant], v.Parts)
		}
	}
	for tenant, lost := range byTenant { // order: the result is a boolean
		if !x.pe.quota.MayLose(tenant, lost, x.keptFrom, x.lastResort) {
			return false
		}
	}
	return true
}

// keptFrom is how much a tenant with this charge keeps from the preemptor. slack rounds its guarantee up to whole GPUs,
// so that two tenants with half a GPU each do not take one from each other in turn.
func (x *preemptor) keptFrom(has quota.Charge, slack int) int {
	kept, t := has.Closed-slack, x.task
	if !x.lastResort {
		return kept
	}
	r := t.pool.requestOf(t)
	if r.GPUs > 0 {
		kept = has.Touched
	} else if x.pe.quota.Charged(t.Spec.Tenant).Touched < x.pe.quota.Guarantee(t.Spec.Tenant) {
		kept = has.Touched - slack
	}
	if r.CPUMilli > 0 {
		kept = max(kept, has.CPU)
	}
	if r.MemMiB > 0 {
		kept = max(kept, has.Memory)
	}
	return kept
}

// supposeSettled takes closing leases out of their tenants' charges and adds bookings as claims, until undo is called.
func (pe *preemption) supposeSettled() (undo func()) {
	suppose := func(sign int) {
		for _, l := range pe.leases.byKey { // order: sums of whole numbers
			if l.Closing {
				pe.quota.Suppose(l.task.Spec.Tenant, l.heldParts(), -sign)
			}
		}
		for _, b := range pe.placer.bookings.All() {
			pe.quota.Suppose(b.Tenant, gpusOnly(pe.placer.guarantees.wholeParts(pe.placer.bookings.GPUs(b))), sign)
		}
	}
	suppose(1)
	return func() { suppose(-1) }
}

// takesBack reports whether v must leave for the preemptor whatever its tenant's quota and its run time: it has
// overstayed on the preemptor's reservation, or it is the same tenant's and has a lower priority.
func (x *preemptor) takesBack(v *Task) bool {
	return x.overstays(v) || x.displaces && x.task.displaces(v)
}

func (x *preemptor) overstays(v *Task) bool {
	if !x.backfilled || !v.lease.backfills(x.task) {
		return false
	}
	x.retryNoLaterThan(v.Backfill.Until)
	return x.pe.now >= v.Backfill.Until
}

// overstayingHosts lists the hosts of the preemptor's reservation if a task there has backfilled it and is overdue.
func (x *preemptor) overstayingHosts() (hosts []int) {
	r := x.task.reservation()
	if r == nil {
		return nil
	}
	overdue := func(l *Lease) bool { return l.backfills(x.task) && x.pe.now >= l.task.Backfill.Until }
	if !slices.ContainsFunc(r.Parts, func(p work.Part) bool { return slices.ContainsFunc(x.pe.leases.onHost[p.Host], overdue) }) {
		return nil
	}
	for _, p := range r.Parts {
		hosts = append(hosts, p.Host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// displaces reports whether a task may preempt another by priority. Priority never preempts across tenants.
func (t *Task) displaces(v *Task) bool {
	evictable := !v.nonPreemptible() || v.Spec.Adopted != "" && v.Spec.Rank < t.Spec.Rank // kube-scheduler would evict a bare pod too.
	return t.preemptsLower() && v.Spec.Tenant == t.Spec.Tenant && t.Spec.Outranks(v.Spec) && evictable
}

func (t *Task) preemptsLower() bool {
	return t.Spec.Preempts == work.PreemptLower || t.Spec.Preempts == "" && t.pool.PreemptLower
}

// lowerPriorityLeases lists the leases that a task may preempt by priority, lowest priority and newest first.
func (pe *preemption) lowerPriorityLeases(t *Task) (out []*Lease) {
	if !t.preemptsLower() {
		return nil
	}
	for _, l := range pe.leases.byKey { // order: sorted below
		if t.displaces(l.task) && l.Parts[0].Phase != PhaseParked {
			out = append(out, l)
		}
	}
	slices.SortFunc(out, func(a, b *Lease) int {
		x, y := a.task.Spec, b.task.Spec
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(x.Rank, y.Rank), cmp.Compare(b.Since, a.Since), b.compare(a))
	})
	return out
}

// preemptAtLimit preempts by priority for a task that its tenant's quota limit blocks, and reports whether it did. It
// finds a place first, and then adds victims until the limit allows the task.
func (pe *preemption) preemptAtLimit(t *Task) bool {
	if !t.preemptsLower() || t.State != work.Queued || !pe.quota.Limited(t.Spec.Tenant) || pe.now < t.nextPreemptAt || t.pool.requestOf(t).HostOnly() {
		return false
	}
	lower := pe.lowerPriorityLeases(t)
	if len(lower) == 0 {
		return false
	}
	x := &preemptor{pe: pe, task: t, mayDisplace: true, displaces: true, retryAt: never}
	q := pe.placer.query(t)
	clear(q.Blocked) // Victims can free the quota for any model that the tenant may use at all.
	for _, m := range pe.cluster.Candidates(q.Pool, q.Request) {
		if !pe.quota.MayEverUse(q.Tenant, pe.cluster.ModelAt(m).Key, pe.minMilli(t)) {
			q.Blocked[m] = true
		}
	}
	plan, ok := x.search(q)
	if ok {
		plan.From, ok = x.addVictims(plan, lower, x.allowedWithout)
	}
	return x.carryOut(plan, ok)
}

// addVictims adds to a plan's victims the fewest of others that are enough.
func (x *preemptor) addVictims(plan recall.Plan, others []*Lease, enough func([]recall.Victim, []work.Part) bool) ([]recall.Victim, bool) {
	from := plan.From
	for _, l := range others {
		if enough(from, plan.Parts) {
			break
		}
		c, ok := x.candidate(l.owner(0))
		more := append(slices.Clip(from), recall.Victim{Owner: l.owner(0), Offer: c})
		if ok && !slices.ContainsFunc(from, func(r recall.Victim) bool { return r.Owner == l.owner(0) }) && x.quotasAllow(more) {
			from = more
		}
	}
	if !enough(from, plan.Parts) {
		return nil, false
	}
	for i := len(from) - 1; i >= len(plan.From); i-- {
		if fewer := slices.Delete(slices.Clone(from), i, i+1); enough(fewer, plan.Parts) {
			from = fewer
		}
	}
	return from, true
}

// allowedWithout reports whether no limit would keep the preemptor off these parts once the victims have left.
func (x *preemptor) allowedWithout(victims []recall.Victim, parts []work.Part) bool {
	pe, t := x.pe, x.task
	for _, r := range victims {
		if l := pe.leaseAt(r.Task, r.Epoch); l.task.lease == l && r.Action != work.MovePark {
			pe.quota.AddUsage(r.Tenant, quota.Usage{Running: -1})
			defer pe.quota.AddUsage(r.Tenant, quota.Usage{Running: 1}) //nolint:gocritic // All victims are gone until it returns.
		}
		defer pe.quota.Suppose(r.Tenant, r.Parts, -1)() //nolint:gocritic // The same.
	}
	return pe.placer.whyBlocked(t).Code == "" && pe.placer.whyNotParts(t, parts).Code == ""
}

// awaitsOwnQuota reports whether victims of the preemptor's own tenant still hold what they are to release for it.
func (pe *preemption) awaitsOwnQuota(r *Reservation) bool {
	return slices.ContainsFunc(r.OtherVictims, func(id work.TaskID) bool {
		v := pe.tasks[id]
		if v == nil || v.newestLease == nil || v.Spec.Tenant != pe.tasks[r.Task].Spec.Tenant {
			return false
		}
		releasing, _ := v.newestLease.releasing()
		return releasing
	})
}
