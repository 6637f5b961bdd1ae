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
//   - tasks of a tenant whose slices and bookings touch more GPUs than it is guaranteed (budget);
//   - a task that holds the CPU or memory of more GPUs than its tenant is guaranteed (crowdsHost);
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
	x.lastResort, x.budgets = true, nil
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

// crowdsHost reports whether v holds more than its GPUs' share of the CPU or memory that the preemptor needs, and so
// takes its tenant beyond its guaranteed quota. The preemptor must ask for no more than its own share.
func (x *preemptor) crowdsHost(v *Task) bool {
	pe, r, n := x.pe, x.task.pool.requestOf(x.task), x.task.Spec.Request.Count()
	crowds := slices.ContainsFunc(v.lease.Parts, func(p *Part) bool {
		contested := work.Part{Host: p.Host, Slices: p.Slices, CPUMilli: p.CPUMilli * min(r.CPUMilli, 1), MemMiB: p.MemMiB * min(r.MemMiB, 1)}
		own := work.Part{Host: p.Host, Slices: []work.Slice{{Milli: pe.minMilli(x.task) / n}}, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB}
		return pe.quota.DominantMilli(contested) > contested.Milli() && pe.quota.DominantMilli(own) == own.Milli()
	})
	if !crowds {
		return false
	}
	_, dominant := pe.placer.guarantees.footprint(v.Spec.Tenant)
	return dominant > pe.quota.Guarantee(v.Spec.Tenant)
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
		plan.From, ok = x.addVictimsForLimit(plan, lower)
	}
	return x.carryOut(plan, ok)
}

// addVictimsForLimit adds to a plan's victims the fewest of lower with which the tenant's limits allow the preemptor.
func (x *preemptor) addVictimsForLimit(plan recall.Plan, lower []*Lease) ([]recall.Victim, bool) {
	from := plan.From
	for _, l := range lower {
		if x.allowedWithout(from, plan.Parts) {
			break
		}
		c, ok := x.candidate(l.owner(0))
		if ok && !slices.ContainsFunc(from, func(r recall.Victim) bool { return r.Owner == l.owner(0) }) {
			from = append(from, recall.Victim{Owner: l.owner(0), Offer: c})
		}
	}
	if !x.allowedWithout(from, plan.Parts) {
		return nil, false
	}
	for i := len(from) - 1; i >= len(plan.From); i-- {
		if fewer := slices.Delete(slices.Clone(from), i, i+1); x.allowedWithout(fewer, plan.Parts) {
			from = fewer
		}
	}
	return from, true
}

// allowedWithout reports whether no limit would keep the preemptor off these parts once the victims have left.
func (x *preemptor) allowedWithout(victims []recall.Victim, parts []work.Part) bool {
	pe, t := x.pe, x.task
	charge := func(sign int) {
		for _, r := range victims {
			l := pe.leaseAt(r.Task, r.Epoch)
			if l.task.lease == l && r.Action != work.MovePark {
				pe.quota.AddUsage(r.Tenant, quota.Usage{Running: sign})
			}
			for _, p := range r.Parts {
				if pe.cluster.Hosts[p.Host].Up {
					pe.quota.Charge(r.Tenant, p, sign)
				}
			}
		}
	}
	charge(-1)
	defer charge(1)
	return pe.placer.whyBlocked(t.pool, t).Code == "" && pe.placer.whyNotParts(t, parts).Code == ""
}

// awaitsOwnQuota reports whether victims of the preemptor's own tenant still hold what they are to release for it.
func (pe *preemption) awaitsOwnQuota(r *Reservation) bool {
	return slices.ContainsFunc(r.Givers, func(id work.TaskID) bool {
		v := pe.tasks[id]
		if v == nil || v.newestLease == nil || v.Spec.Tenant != pe.tasks[r.Task].Spec.Tenant {
			return false
		}
		releasing, _ := v.newestLease.releasing()
		return releasing
	})
}
