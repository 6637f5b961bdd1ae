package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// preemption frees capacity for a queued task. preempt_victims.go chooses the victims; this file reserves
// their capacity for the preemptor, preempts them, and avoids repeating searches that failed.
//
// The preemptor is the task that needs capacity, and the type preemptor holds the state of its search. A woken
// preemptor was parked (suspended, with its GPUs freed) and needs GPUs again.
//
// Each victim has an action, a work.MoveKind, that says how it gives up capacity: it is requeued (MovePreempt,
// MoveRequeueIdle), parked, resized or migrated. A victim with the action alreadyLeaving is releasing its capacity
// anyway.
type preemption struct {
	*step
	quota        *quota.Ledger
	predictor    *predictor
	pools        *poolStore
	leases       *leaseStore
	passTriggers *passTriggers
	placer       *placer
	lifecycle    *lifecycle
}

// newPreemption takes the stores and components that it uses.
func newPreemption(st *step, s *stores, pl *placer, lc *lifecycle) *preemption {
	return &preemption{
		step:         st,
		quota:        s.quota,
		predictor:    s.predictor,
		pools:        s.pools,
		leases:       s.leases,
		passTriggers: s.passTriggers,
		placer:       pl,
		lifecycle:    lc,
	}
}

const (
	searchInterval       = time.Minute     // between searches for a task that found no victim
	urgentSearchInterval = 5 * time.Second // used instead for a woken task, or while capacity is being released
	maxSearchHosts       = 64              // the most hosts with idle or movable tasks that one search covers
)

// preemptFor preempts other tasks for t if it may, and reports whether it did. While they leave, their capacity is
// reserved for t and nothing else is preempted for it.
func (pe *preemption) preemptFor(t *Task) bool {
	search := pe.newPreemptor(t)
	if search == nil {
		return false
	}
	if search.searchWouldFail() {
		return search.scheduleRetry(t.failedSearch.capacityBeingFreed)
	}

	plan, ok := search.findPlan()
	if ok {
		plan = search.avoidStuckVictims(plan)
	}
	if ok && search.awaitsMoves(plan) {
		return search.scheduleRetry(true /* capacityBeingFreed */)
	}
	return search.executePlan(plan, ok)
}

// findPlan searches for victims under each set of rules in turn.
func (pr *preemptor) findPlan() (recall.Plan, bool) {
	plan, ok := pr.chooseVictims()

	// Search again without resizing other tasks, if the search failed or its restarts cost too much.
	if pr.mayResize && (!ok || !pr.worthRestarts(pr.task, plan)) {
		pr.mayResize = false
		plan, ok = pr.chooseVictims()
	}

	// Next, consider the tenant's own lower-priority tasks too.
	if !ok && pr.hasLowerPriorityVictims {
		pr.includeLowerPriority = true
		plan, ok = pr.chooseVictims()
	}

	// Finally, relax the rules to enforce a guaranteed quota.
	if !ok && pr.withinGuarantee {
		plan, ok = pr.reclaimAsLastResort()
	}
	return plan, ok
}

// executePlan reserves a plan's capacity, preempts its victims and returns true. If no plan was found, it schedules
// another search. A plan that needs only capacity already being released is executed only for a task within its
// guaranteed quota without rounding; other tasks get such capacity in queue order.
func (pr *preemptor) executePlan(plan recall.Plan, found bool) bool {
	t := pr.task
	allAlreadyLeaving := allVictimsAlreadyLeaving(plan)
	claimsQuota := pr.withinGuarantee && len(plan.Victims) > 0 && !pr.pools.claimIsRoundedUp(t)
	if !found || (allAlreadyLeaving && !claimsQuota) {
		capacityBeingFreed := found // A plan that gets here needs only capacity that is already being released.
		if hash, cacheable := pr.hostStateHash(); cacheable {
			t.failedSearch = failedSearch{hash, pr.retryAt, capacityBeingFreed}
		}
		return pr.scheduleRetry(capacityBeingFreed)
	}

	// Reserve the capacity for t. It is expected to be free when the slowest victim has released it.
	reserved := ReservationSet{Task: t.ID, At: pr.now, Parts: gpusOnly(plan.Parts)}
	reasons := make([]work.Reason, len(plan.Victims))
	for i, victim := range plan.Victims {
		v := pr.tasks[victim.Task]
		switch {
		case victim.Action == alreadyLeaving && !allAlreadyLeaving && !pr.includeLowerPriority:
			// Do not list this victim, which is leaving anyway. A reservation counts as a preemption if it lists any
			// victim, and the plan has others.
		case pr.isQuotaOrLoanVictim(victim):
			reserved.ReclaimVictims = append(reserved.ReclaimVictims, v.ID)
		default:
			reserved.OtherVictims = append(reserved.OtherVictims, v.ID)
		}
		reserved.At = max(reserved.At, pr.now.Add(pr.timeToVacate(v, victim.Action)))
		reasons[i] = pr.reasonFor(victim)
	}

	pr.emit(reserved)
	for i, victim := range plan.Victims {
		pr.lifecycle.preempt(victim, reasons[i], t.ID)
	}
	return true
}

func allVictimsAlreadyLeaving(plan recall.Plan) bool {
	return !slices.ContainsFunc(plan.Victims, func(r recall.Victim) bool { return r.Action != alreadyLeaving })
}

// worthRestarts reports whether the waiting time that t saves outweighs the GPU time that restarts waste.
func (pe *preemption) worthRestarts(t *Task, plan recall.Plan) bool {
	restartCost := int64(0)
	for _, r := range plan.Victims {
		if r.RestartAs != nil {
			restartCost += r.Cost
		}
	}
	if restartCost == 0 {
		return true
	}

	// Estimate how long t would wait without the restarts.
	_, at, ok := pe.cluster.EarliestFit(pe.placer.query(t), pe.now, leaseEnds{pe.leases, t, pe.predictor.expectedEnd})
	if !ok || at >= never {
		return true // it might wait for ever
	}
	return elastic.OutweighsCost(at.Sub(pe.now), max(nominalMilli(t.request()), pe.minMilli(t)), restartCost)
}

// timeToVacate is how long a victim takes to release its capacity.
func (pe *preemption) timeToVacate(victim *Task, action work.MoveKind) time.Duration {
	switch action {
	case work.MoveResizeInPlace:
		return 0
	case work.MovePark:
		return pe.ParkCost(victim).Suspend
	case work.MoveResizeByRestart, work.MoveMigrate:
		return victim.restartNotice() + pe.grace(victim)
	}
	if victim.Spec.IsExternalLease() { // A program outside gpupool holds these GPUs.
		return victim.releaseGrace()
	}
	return pe.grace(victim)
}

// gpusOnly reduces parts to what a reservation needs: each GPU once, without slice sizes.
func gpusOnly(parts []work.Part) []work.Part {
	out := slices.Clone(parts)
	seen := map[int]bool{}
	for i := range out {
		s := make([]work.Slice, 0, len(out[i].Slices))
		for _, x := range out[i].Slices {
			if !seen[x.GPU] {
				seen[x.GPU] = true
				s = append(s, work.Slice{GPU: x.GPU})
			}
		}
		out[i].Slices = s
	}
	return out
}

// reasonFor returns the reason that is shown to a victim's user. It depends on the victim's action and on why the
// preemptor is entitled to the capacity. The first matching case wins.
func (pr *preemptor) reasonFor(victim recall.Victim) work.Reason {
	victimTask := pr.tasks[victim.Task]
	preemptorName := pr.nameFor(pr.task, victimTask)
	switch {
	case victim.Action == alreadyLeaving:
		return work.Reason{}

	case victim.Action == work.MoveRequeueIdle:
		reason := work.Idle.Reasonf("its GPU was idle for %s, and %s needs it",
			work.FormatSeconds(pr.now.Sub(victimTask.Utilisation.Since)), preemptorName)
		if !victimTask.Spec.IsExternalLease() {
			reason.Msg += "; it is requeued and keeps its queue position"
		}
		return reason
	case victimTask.Spec.IsExternalLease():
		return work.Preempted.Reasonf("preempted by %s, which is entitled to its GPU", preemptorName)

		// These victims are preempted regardless of quotas.
	case victim.Action == work.MovePreempt && pr.lentFloorTo(victimTask):
		return work.Preempted.Reasonf("preempted by the models, whose floor it had borrowed; it is requeued and keeps its queue position")
	case victim.Action == work.MovePreempt && pr.checkBackfillOverrun(victimTask):
		return work.Preempted.Reasonf("preempted by %s, whose reserved GPUs it had borrowed; it is requeued and keeps its queue position",
			preemptorName)
	case victim.Action == work.MovePreempt && pr.preemptsUnconditionally(victimTask):
		return work.Preempted.Reasonf("preempted by %s, which has a higher priority; it is requeued and keeps its queue position",
			preemptorName)

	case victim.Action == work.MovePreempt && pr.regainsFloor && !pr.withinGuarantee:
		return work.Preempted.Reasonf("preempted by the models, which lost a GPU to a fault or a drain; it is requeued and keeps its queue position")

	// An idle victim is parked.
	case victim.Action == work.MovePark && victimTask.IsIdle() && pr.woken:
		return victimTask.whyParkedIdle(" and "+preemptorName+", which was woken, needs one", pr.now)
	case victim.Action == work.MovePark && victimTask.IsIdle():
		return victimTask.whyParkedIdle(" and "+preemptorName+" needs them", pr.now)

	// The victim borrowed the preemptor's GPU while the preemptor was parked.
	case pr.woken && pr.hasLentTo(victimTask):
		return work.Preempted.Reasonf("preempted by %s, which was woken and had lent it a GPU; it is requeued and keeps its queue position",
			preemptorName)

	// The victim continues elsewhere, or with less capacity.
	case victim.Action == work.MoveMigrate:
		return work.Migrated.Reasonf("it is migrated so that %s fits", preemptorName)
	case victim.Action == work.MoveResizeByRestart && victim.RestartAs.GPUs > 0:
		return work.Resized.Reasonf("it can run on fewer GPUs, and %s needs the capacity", preemptorName)
	case victim.Action != work.MovePreempt: // It shrinks because it underuses its GPU.
		return work.Resized.Reasonf("%s, and %s needs the capacity", pr.describeUtilisation(victimTask), preemptorName)
	}
	return work.Preempted.Reasonf("preempted by %s, which is entitled to its GPUs; it is requeued and keeps its queue position",
		preemptorName)
}

func (pe *preemption) describeUtilisation(v *Task) string {
	if v.IsIdle() {
		return "it has been idle for " + work.FormatSeconds(pe.now.Sub(v.Utilisation.Since))
	}
	return "its GPU utilisation over the last ten minutes stayed under " + percent(v.Utilisation.Compute)
}

// failedSearch remembers a search that found no victim, so that it is not repeated until the hosts that it covered
// change or a victim becomes eligible.
type failedSearch struct {
	hostStateHash      uint64
	until              work.Time // when a victim may become eligible
	capacityBeingFreed bool
}

// hostStateHash hashes the state of the searched hosts, so that a failed search can be skipped while they are
// unchanged. cacheable is false if the result also depends on quotas or on other hosts. Such a search is repeated
// periodically instead.
func (pr *preemptor) hostStateHash() (hash uint64, cacheable bool) {
	hosts := pr.hosts
	if pr.woken {
		hosts = []int{pr.task.lease.Parts[0].Host}
	}

	hash = pr.passTriggers.hostGenerations[-1] // the entry for cluster-wide changes
	for _, h := range hosts {
		hash = 31*hash + uint64(h)
		hash = 31*hash + pr.passTriggers.hostGenerations[h]
		for _, g := range pr.hostAt(h).GPUs {
			hash *= 31
			if pr.gpuAt(g).Reserved {
				hash++
			}
		}
	}

	dependsOnOtherState := pr.withinGuarantee || pr.reclaimsLoan || pr.reclaimsFloor || pr.mayResize ||
		pr.hasLowerPriorityVictims || pr.reservationOverstayed || pr.task.milliReservedForInference() > 0
	return hash, !dependsOnOtherState
}

// searchWouldFail reports whether nothing has changed since the task's last search failed.
func (pr *preemptor) searchWouldFail() bool {
	hash, cacheable := pr.hostStateHash()
	return cacheable && pr.now < pr.task.failedSearch.until && pr.task.failedSearch.hostStateHash == hash
}

// scheduleRetry sets the time of the next search, unless one is already scheduled. It always returns false, which its
// callers return to report that nothing was preempted.
func (pr *preemptor) scheduleRetry(capacityBeingFreed bool) bool {
	if t := pr.task; pr.now >= t.nextPreemptAt {
		t.nextPreemptAt = pr.now.Add(searchInterval)
		if pr.woken && !t.hasLostClaim() || capacityBeingFreed {
			t.nextPreemptAt = pr.now.Add(urgentSearchInterval)
		}
		if pr.withinGuarantee || pr.reclaimsFloor || pr.reservationOverstayed || pr.hasLowerPriorityVictims { // Retry as soon as a victim becomes eligible.
			t.nextPreemptAt = min(t.nextPreemptAt, pr.retryAt)
		}
		pr.timers.Add(t.nextPreemptAt, timer.Preempt, work.Owner{Task: t.ID})
	}
	return false
}
