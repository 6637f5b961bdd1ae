package preempt

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file chooses preemption victims. When a queued task (the preemptor) does not fit:
//
//  1. NewPreemptor works out what the task is entitled to.
//  2. candidate decides for each running lease whether it may be preempted, how, and at what cost.
//  3. ChooseVictims has package recall (the victim search) pick the set of candidates with the lowest total cost
//     (on a tie, the fewest) that lets the task fit on real hosts, GPUs and MIG layouts.
//
// Entitlement decides who may be a victim; cost only chooses among those.
//
//	preemptor                      victim                           action               rule
//	any                            an idle task                     park or requeue      considerIdle
//	needs a share of a GPU         its tenant's lightly used task   shrink in place      considerShrink
//	any, in a dynamic pool         a task that agreed to restarts   restart or move      considerRestart
//	within its guaranteed quota    a tenant above its guarantee     requeue              considerByEntitlement
//	a worker within the floor      a borrower of the floor          requeue              considerByEntitlement
//	a lost worker's successor      a task that agreed or was warned requeue              considerByEntitlement
//	its pool has lent GPUs         a borrower from another pool     requeue              considerByEntitlement
//	the first in the queue         a borrower of its reserved GPUs  requeue              considerByEntitlement
//	may preempt by priority        its tenant's lower priorities    requeue              considerByEntitlement
//	a parked task that was woken   a borrower on its host           park or requeue      considerByEntitlement
//
// A victim of considerByEntitlement that is not running yet costs nothing (considerStarting). rights.go has the
// searches that follow when these rules find no victims.
//
// A candidate is a recall.Candidate. Its Cost is in GPU milliseconds, mostly of work that would be lost. A lease is one
// allocation of a task. To park is to suspend a process and free its GPUs; a woken task waits to get GPUs back.
//
// GPUs are lent in two ways. A pool lends free GPUs to the tasks of another pool (reclaimsLoan), and a parked task
// lends its GPUs until it wakes (hasLentTo). In both cases the task that uses them is a borrower.
//
// Each consider method reports whether the task v may be a victim, and writes the action and its cost into c.

// Preemptor is a queued task that is searching for victims.
type Preemptor struct {
	*Policy
	Task                    *state.Task
	Woken                   bool      // it was parked, and has a claim on GPUs of its host
	WithinGuarantee         bool      // it may reclaim its tenant's guaranteed quota
	reclaimsLoan            bool      // tasks of other pools run on its pool's GPUs
	reclaimsFloor           bool      // it is a model worker within the floor
	regainsFloor            bool      // that worker replaces one that was lost or is draining
	mayResize               bool      // running tasks may be shrunk or restarted for it
	reservationOverstayed   bool      // tasks have backfilled its reservation
	hasLowerPriorityVictims bool      // its tenant has lower-priority tasks that it may preempt
	includeLowerPriority    bool      // the current search includes those tasks
	LastResort              bool      // this search goes further to honour the guarantee; see reclaimAsLastResort
	skipsStuck              bool      // this search does not wait for stuck leases; see avoidStuckVictims
	blockedByMinRuntime     bool      // a victim was rejected only for its minimum run time
	hosts                   []int     // where to search; nil means the whole pool
	retryAt                 work.Time // the earliest time at which a rejected candidate becomes eligible
	borrowersShieldedUntil  work.Time // when the minimum run time stops protecting the last borrower of a quota
}

// NewPreemptor returns nil if a task cannot preempt now: it needs no GPU, its victims are still leaving, or there are
// no candidates. Searches by quota, loan or resizing are costly, so they wait for NextPreemptAt.
func (pe *Policy) NewPreemptor(t *state.Task) *Preemptor {
	p := t.Pool
	if r := t.Reservation(); r != nil && r.Preempts() || p.RequestOf(t).NeedsNoGPU() {
		return nil
	}
	x := Preemptor{Policy: pe, Task: t, Woken: t.IsParked(), retryAt: state.Never}
	switch {
	case x.Woken:
		x.WithinGuarantee = pe.MayClaimQuota(t)
		return new(x)
	case pe.Now >= t.NextPreemptAt || t.IsModelWorker() && pe.pools.WithinGuarantee(t): // Requests wait for that search.
		x.WithinGuarantee = pe.MayClaimQuota(t)
		x.reclaimsLoan = p.Borrowers > 0
		x.mayResize = p.SlicesGPUsFor(t.Tenant()) && len(p.Resizable) > 0
		x.hasLowerPriorityVictims = len(pe.lowerPriorityLeases(t)) > 0
	}

	x.reclaimsFloor = pe.pools.ReclaimsFloor(t)
	x.regainsFloor = x.reclaimsFloor && pe.pools.RegainsFloor(t)
	overstaying := x.hostsWithBackfillOverrun()
	x.reservationOverstayed = len(overstaying) > 0
	if x.WithinGuarantee || x.reclaimsLoan || x.reclaimsFloor || x.hasLowerPriorityVictims {
		return new(x)
	}
	x.hosts = x.candidateHosts(overstaying)
	if len(x.hosts) == 0 {
		return nil
	}
	return new(x) // &x would allocate for every queued task, although most cannot preempt.
}

// MayClaimQuota reports whether a task fits within its tenant's guaranteed quota, counting what is already being
// preempted for the tenant.
func (pe *Policy) MayClaimQuota(t *state.Task) bool {
	return pe.pools.WithinGuarantee(t) &&
		pe.quota.WithinGuarantee(t.Tenant(), t.Pool.Name, pe.MinMilli(t), pe.DemandOf(t).Plus(pe.pools.PendingDemand(t)))
}

// ChooseVictims returns the cheapest victims and the capacity that they free. It fails if there are none, if the task
// may not hold that capacity, or if they would exceed the pool's hourly limit on preemptions by quota.
func (pr *Preemptor) ChooseVictims() (recall.Plan, bool) {
	t := pr.Task
	plan, ok := pr.search(pr.placer.Query(t))
	if !ok || pr.placer.Guarantees.WhyForbidden(t, plan.Parts).Code != "" {
		return recall.Plan{}, false
	}

	// Borrowers from other pools do not count against the hourly limit.
	byQuota := 0
	for _, r := range plan.Victims {
		if v := pr.Tasks[r.Task]; pr.isQuotaOrLoanVictim(r) && !pr.Borrows(v.CurrentLease) {
			byQuota++
		}
	}
	if !t.MayPreemptMore(byQuota, pr.Now) {
		pr.retryNoLaterThan(t.ExemptFromHourlyLimitAt())
		return recall.Plan{}, false
	}
	return plan, true
}

// isQuotaOrLoanVictim reports whether a victim is preempted for a guaranteed quota or as a borrower from another pool.
func (pr *Preemptor) isQuotaOrLoanVictim(r recall.Victim) bool {
	return r.Action == work.MovePreempt && !pr.Woken && !pr.preemptsUnconditionally(pr.Tasks[r.Task])
}

// search finds the cheapest victims that make q fit. It hides the GPUs that the task may not use until it returns.
// For a woken task it searches only the host of that task.
func (pr *Preemptor) search(q placement.Query) (recall.Plan, bool) {
	t := pr.Task
	defer pr.placer.HideForbidden(t)()
	params := recall.SearchParams{Query: q, Hosts: pr.hosts, MaxVictimPriority: work.High, CandidateFor: pr.candidate} // any priority
	if pr.Woken {
		params.Query = pr.placer.WakeQuery(t)
	}
	if pr.WithinGuarantee || pr.regainsFloor {
		defer pr.AssumePendingChanges()() // Meanwhile, quotas count closing leases as released and bookings as claimed.
		params.Allows = pr.QuotasAllow
	}
	pr.noteShieldedBorrowers()
	if pr.LastResort {
		params.LeasesOnHost = func(host int) (all []work.Owner) {
			for _, l := range pr.leases.OnHost[host] {
				all = append(all, l.Owner(0))
			}
			return all
		}
	}

	plan, ok := pr.findHelpfulVictims(params)
	// The task fits, but training would cut into the GPUs kept for inference, so more training tasks may have to go.
	if ok && !pr.Woken && pr.BlockedByLatencyReserve(t) {
		others := slices.DeleteFunc(pr.leases.Sorted(), func(l *state.Lease) bool { return !pr.TrainsIn(t.Pool, l) })
		slices.Reverse(others) // The newest tasks lose the least work.
		plan.Victims, ok = pr.addVictims(plan, others, pr.respectsLatencyReserve)
	}
	return plan, ok
}

// candidate reports whether a lease may be preempted, and the cheapest action that the rules allow.
func (pr *Preemptor) candidate(o work.Owner) (recall.Candidate, bool) {
	l := pr.LeaseOf(o)
	if l == nil || pr.PDBProtected[o.Task] && !l.Closing {
		return recall.Candidate{}, false
	}

	// A victim's guaranteed quota matters only if it is preempted for another tenant's quota. The rules for that case
	// clear UnprotectedByQuota.
	c := recall.Candidate{Tenant: l.Tenant(), Parts: l.HeldParts(), Action: state.AlreadyLeaving, UnprotectedByQuota: true}
	switch releasing, suspended := l.Releasing(); {
	case pr.skipsStuck && pr.isStuck(l):
		return c, false
	case releasing:
		c.Cost = pr.crowdingCost(l)
		if suspended {
			excludeHostResources(c.Parts)
		}
		// Any preemptor may count on GPUs that parking frees. For other releases it needs an entitlement.
		return c, suspended || pr.Woken || pr.WithinGuarantee || pr.reclaimsLoan || pr.reclaimsFloor ||
			pr.reservationOverstayed || pr.includeLowerPriority
	case l.HasFinishedPods(),
		pr.LastResort && l.OwningTask.HasFinishedParking() && l.OwningTask.CurrentLease == l: // A parked task still holds CPU and memory.
		eligible := pr.considerByEntitlement(l.OwningTask, &c)
		return c, eligible
	case l.StillStarting():
		eligible := pr.considerStarting(l.OwningTask, &c)
		return c, eligible
	case !l.RunningSteadily():
		if !l.Closing && (pr.hasClaimOn(l.OwningTask) || pr.preemptsUnconditionally(l.OwningTask)) { // It will be running soon.
			pr.retryNoLaterThan(pr.Now.Add(UrgentSearchInterval))
		}
		return c, false
	}

	// Each rule fills in its own copy of the candidate, and the cheapest that applies wins.
	base, eligible := c, false
	for _, rule := range []func(*state.Task, *recall.Candidate) bool{pr.considerIdle, pr.considerShrink, pr.considerRestart, pr.considerByEntitlement} {
		option := base
		if rule(l.OwningTask, &option) && (!eligible || option.Cost < c.Cost) {
			c, eligible = option, true
		}
	}

	c.Cost += pr.crowdingCost(l)
	if c.Action == work.MovePark {
		excludeHostResources(c.Parts)
	}
	if l.OwningTask.Spec.IsExternalLease() && l.OwningTask.Array == l.Task { // preempt an elastic client's extra leases before its base lease
		c.Cost += l.OwningTask.GPUTime(state.IdleOwnerPenalty)
	}
	return c, eligible
}

// excludeHostResources takes CPU and memory out of what a victim releases, because a parked task keeps them.
func excludeHostResources(parts []work.Part) { parts[0].CPUMilli, parts[0].MemMiB = 0, 0 }

// considerIdle accepts a task that has been idle long enough to justify the cost of parking and waking it. The longer
// it has been idle, the lower its cost as a victim.
func (pr *Preemptor) considerIdle(v *state.Task, c *recall.Candidate) bool {
	idleFor := pr.Now.Sub(v.Utilisation.Since)
	// Note the times at which a rejection below could turn into an acceptance.
	pr.retryNoLaterThan(v.LastMovedAt.Add(v.Cooldown()))
	pr.retryNoLaterThan(v.Utilisation.Since.Add(state.MinIdleForWake))
	pr.retryNoLaterThan(pr.RecoveryGraceEnd)
	if pr.Now < pr.RecoveryGraceEnd || !pr.mayReclaimIdle(v) {
		return false
	}

	ParkCost := pr.ParkCost(v)
	pr.retryNoLaterThan(v.Utilisation.Since.Add(ParkCost.Total()))
	if (pr.Woken && idleFor < state.MinIdleForWake) || (!pr.Woken && !elastic.WorthParking(idleFor, ParkCost)) {
		return false
	}

	// The nominal cost is a minute after one idle second, and falls to a second after one idle minute.
	cost := time.Duration(float64(time.Minute) / max(idleFor.Seconds(), 1))
	if pr.Woken || pr.reclaimsLoan {
		cost += state.IdleOwnerPenalty
	}
	c.Action = work.MovePark
	c.Cost = v.GPUTime(cost)
	if v.PreemptedWhenIdle() {
		c.Action = work.MoveRequeueIdle
	}
	return true
}

// mayReclaimIdle reports whether a task is idle and its idle action gives up its GPUs.
func (pr *Preemptor) mayReclaimIdle(v *state.Task) bool {
	switch {
	case !v.IsIdle():
		return false
	case v.PreemptedWhenIdle():
		optedIn := v.Spec.AdoptedWorkload != "" && v.Spec.OnIdle == work.IdleYield // Even a pod without a controller may opt in.
		return (optedIn || !v.NonPreemptible()) && v.Mode() == work.Dynamic && !v.ExemptFromReclaim()
	}
	return pr.MayPark(v) && !pr.LastResort && (pr.Task.MayBorrowParked() || pr.placer.OverridesClaim(pr.Task, v))
}

// considerByEntitlement accepts a busy task that holds capacity to which the preemptor has a claim. The cost is its
// work since the last checkpoint.
func (pr *Preemptor) considerByEntitlement(v *state.Task, c *recall.Candidate) bool {
	l := v.CurrentLease
	if v.NonPreemptible() && !pr.preemptsUnconditionally(v) {
		return false
	}
	c.Action = work.MovePreempt
	c.Cost = max(1, v.GPUTime(v.UnsavedWork(pr.Now))) // a task that has not started is always cheaper
	switch {
	case pr.preemptsUnconditionally(v):
		return true
	case pr.Woken && pr.hasLentTo(v):
		return pr.considerBorrower(v, c)
	case !pr.hasClaimOn(v):
		return false
	}

	// The claim rests on a quota or a pool's loan, so the victim may still be protected by its minimum run time.
	c.UnprotectedByQuota = pr.Borrows(l) && pr.reclaimsLoan
	until := pr.Task.MayPreemptAt(v)
	switch {
	case pr.placer.Reclaimable(l): // It loses no work.
		c.Cost, until = 1, 0
	case v.IsModelWorker() && pr.placer.OnFloor(v.Pool, c.Parts):
		c.Cost += 2 * state.LastChoicePenalty
	case pr.regainsFloor && v.AgreedToRequeue():
	case pr.regainsFloor && !pr.WithinGuarantee: // Those that agreed go before those that were only warned.
		c.Cost += state.LastChoicePenalty
	case pr.goesAfterBorrowers(l):
		c.Cost += state.LastChoicePenalty
		until = max(until, pr.borrowersShieldedUntil)
	}
	pr.retryNoLaterThan(until)
	pr.blockedByMinRuntime = pr.blockedByMinRuntime || pr.Now < until
	return pr.Now >= until
}

// hasLentTo reports whether v runs on a GPU that the woken preemptor may reclaim. Another tenant's task that is within
// its guaranteed quota and was preempted before is exempt, unless the preemptor is within its own guarantee. Otherwise
// a notebook that wakes repeatedly could keep v from ever finishing.
func (pr *Preemptor) hasLentTo(v *state.Task) bool {
	l := v.CurrentLease
	if v.PreemptionCount > 0 && !pr.isOwnParty(v) && !pr.WithinGuarantee && pr.quota.Headroom(v.Tenant()) >= 0 {
		return false
	}
	claimed := func(g *placement.GPU) bool { return slices.Contains(pr.leases.ParkedTasksByGPU[g.Number], pr.Task) }
	return pr.FindGPU(l, claimed) != nil && pr.Task.MayReclaimFrom(l) || // v is on a GPU that the preemptor had before parking.
		(pr.Borrows(l) && pr.HostAt(l.Parts[0].Host).Pool == pr.Task.Pool.Name) // v borrows from the preemptor's pool.
}

// considerBorrower accepts a task on a woken task's GPU, regardless of the minimum run time. A borrower whose idle
// action is to park first gets BorrowerGrace to become idle.
func (pr *Preemptor) considerBorrower(v *state.Task, c *recall.Candidate) bool {
	if v.IdleAction() != work.IdlePark {
		return true
	}
	c.Cost += v.GPUTime(state.IdleOwnerPenalty)
	if v.FailedMoves == 0 && pr.Parkable(v) {
		c.Action = work.MovePark // parking loses no work
	}
	pr.retryNoLaterThan(pr.Task.QueuedAt.Add(state.BorrowerGrace))
	pr.retryNoLaterThan(pr.protectedAfterWakeUntil(v.CurrentLease))
	return pr.Now >= pr.Task.QueuedAt.Add(state.BorrowerGrace) &&
		// If the preemptor was itself parked by a preemption, a woken borrower also gets its minimum time to run.
		(pr.Task.Reason.Code != work.Preempted || pr.Now >= pr.protectedAfterWakeUntil(v.CurrentLease))
}

// considerStarting accepts a task that holds GPUs without running yet, for example because its image cannot be pulled.
// It loses no work, so it costs nothing and the minimum run time does not protect it.
func (pr *Preemptor) considerStarting(v *state.Task, c *recall.Candidate) bool {
	c.Action = work.MovePreempt
	c.UnprotectedByQuota = pr.Borrows(v.CurrentLease) && pr.reclaimsLoan || pr.preemptsUnconditionally(v)
	return pr.preemptsUnconditionally(v) || !v.NonPreemptible() && pr.hasClaimOn(v)
}

// hasClaimOn reports whether the preemptor's guaranteed quota, its pool's loan or its predecessor's place in the floor
// entitles it to a task's GPUs.
func (pr *Preemptor) hasClaimOn(v *state.Task) bool {
	if pr.regainsFloor && pr.pools.YieldsToSuccessor(v) && !pr.mayBeDownFor(pr.Task, v.NewestLease.Parts[0].Host) {
		return true
	}
	return (pr.reclaimsLoan && pr.Borrows(v.CurrentLease)) || (pr.WithinGuarantee && !pr.isOwnParty(v))
}

func (pr *Preemptor) isOwnParty(v *state.Task) bool {
	return pr.quota.SameParty(v.Tenant(), pr.Task.Tenant())
}

// crowdingCost steers a parkable preemptor away from hosts that already have many parkable tasks. A parked task can
// wake only on its own host, so they would compete for its GPUs. For example, 4 such tasks on a host with 8 GPUs add
// 4/8 × 10 = 5 GPU minutes to the cost of a victim there.
func (pr *Preemptor) crowdingCost(l *state.Lease) int64 {
	if pr.Woken || pr.Task.IdleAction() != work.IdlePark {
		return 0
	}
	h := l.Parts[0].Host
	return int64(pr.parkedOrParkableTasksOn(h)) * int64(state.CrowdingPenalty/time.Millisecond) /
		int64(len(pr.HostAt(h).GPUs))
}

// candidateHosts adds the hosts with idle or movable tasks to out, for a preemptor that has no claim on the whole pool.
func (pr *Preemptor) candidateHosts(out []int) []int {
	add := func(v *state.Task, eligible bool) {
		if h := v.CurrentLease.Parts[0].Host; eligible && len(out) < maxSearchHosts && !slices.Contains(out, h) {
			out = append(out, h)
		}
	}
	for _, v := range pr.Task.Pool.Idle {
		add(v, pr.mayReclaimIdle(v))
	}
	if pr.mayResize {
		for _, v := range pr.Task.Pool.Resizable {
			add(v, v.PlannedRestart == nil && pr.MayResizeOrMigrate(v))
		}
	}
	return out
}

// retryNoLaterThan notes a time at which a rejected candidate may become eligible. Times that have passed are ignored.
func (pr *Preemptor) retryNoLaterThan(at work.Time) {
	if at > pr.Now {
		pr.retryAt = min(pr.retryAt, at)
	}
}

// protectedAfterWakeUntil is when a woken task may be parked again for the busy task that it displaced. Without the
// delay the two would thrash.
func (pe *Policy) protectedAfterWakeUntil(l *state.Lease) work.Time {
	if l.ResumedFromEpoch == 0 { // it was never parked
		return 0
	}
	return l.Since.Add(state.MinRunAfterWakeFactor * pe.ParkCost(l.OwningTask).Total())
}

// parkedOrParkableTasksOn counts the tasks that are parked on a host or may be parked there.
func (pe *Policy) parkedOrParkableTasksOn(host int) (n int) {
	for _, g := range pe.HostAt(host).GPUs {
		for _, t := range pe.leases.ParkedTasksByGPU[g] {
			if t.CurrentLease.Parts[0].ParkedSlices[0].GPU == g { // Count each task once, at its first GPU.
				n++
			}
		}
		for _, held := range pe.GPUAt(g).Allocations {
			if t := pe.Tasks[held.Owner.Task]; t != nil && t.IdleAction() == work.IdlePark {
				n++
			}
		}
	}
	return n
}
