package preempt

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Policy frees capacity for a queued task. victims.go chooses the victims; this file reserves
// their capacity for the preemptor, preempts them, and avoids repeating searches that failed.
//
// The preemptor is the task that needs capacity, and the type preemptor holds the state of its search. A woken
// preemptor was parked (suspended, with its GPUs freed) and needs GPUs again.
//
// Each victim has an action, a work.MoveKind, that says how it gives up capacity: it is requeued (MovePreempt,
// MoveRequeueIdle), parked, resized or migrated. A victim with the action AlreadyLeaving is releasing its capacity
// anyway.
type Policy struct {
	*state.Step
	quota        *quota.Ledger
	predictor    *state.Predictor
	pools        *state.PoolStore
	leases       *state.LeaseStore
	passTriggers *state.PassTriggers
	placer       *filter.Placer
	lifecycle    *lease.Lifecycle
}

// NewPolicy takes the stores and components that it uses.
func NewPolicy(st *state.Step, s *state.Stores, pl *filter.Placer, lc *lease.Lifecycle) *Policy {
	return &Policy{
		Step:         st,
		quota:        s.Quota,
		predictor:    s.Predictor,
		pools:        s.Pools,
		leases:       s.Leases,
		passTriggers: s.PassTriggers,
		placer:       pl,
		lifecycle:    lc,
	}
}

// These bound the cost of searching for victims.
const (
	SearchInterval       = time.Minute     // between searches for a task that found no victim
	UrgentSearchInterval = 5 * time.Second // used instead for a woken task, or while capacity is being released
	maxSearchHosts       = 64              // the most hosts with idle or movable tasks that one search covers
)

// PreemptFor preempts other tasks for t if it may, and reports whether it did. While they leave, their capacity is
// reserved for t and nothing else is preempted for it.
func (pe *Policy) PreemptFor(t *state.Task) bool {
	search := pe.NewPreemptor(t)
	if search == nil {
		return false
	}
	if search.SearchWouldFail() {
		return search.scheduleRetry(t.FailedSearch.CapacityBeingFreed)
	}

	plan, ok := search.findPlan()
	if ok {
		plan = search.avoidStuckVictims(plan)
	}
	if ok && search.awaitsMoves(plan) {
		return search.scheduleRetry(true /* CapacityBeingFreed */)
	}
	return search.executePlan(plan, ok)
}

// findPlan searches for victims under each set of rules in turn.
func (pr *Preemptor) findPlan() (recall.Plan, bool) {
	plan, ok := pr.ChooseVictims()

	// Search again without resizing other tasks, if the search failed or its restarts cost too much.
	if pr.mayResize && (!ok || !pr.worthRestarts(pr.Task, plan)) {
		pr.mayResize = false
		plan, ok = pr.ChooseVictims()
	}

	// Next, consider the tenant's own lower-priority tasks too.
	if !ok && pr.hasLowerPriorityVictims {
		pr.includeLowerPriority = true
		plan, ok = pr.ChooseVictims()
	}

	// Finally, relax the rules to enforce a guaranteed quota.
	if !ok && pr.WithinGuarantee {
		plan, ok = pr.reclaimAsLastResort()
	}
	return plan, ok
}

// executePlan reserves a plan's capacity, preempts its victims and returns true. If no plan was found, it schedules
// another search. A plan that needs only capacity already being released is executed only for a task within its
// guaranteed quota without rounding; other tasks get such capacity in queue order.
func (pr *Preemptor) executePlan(plan recall.Plan, found bool) bool {
	t := pr.Task
	allAlreadyLeaving := allVictimsAlreadyLeaving(plan)
	claimsQuota := pr.WithinGuarantee && len(plan.Victims) > 0 && !pr.pools.ClaimIsRoundedUp(t)
	if !found || (allAlreadyLeaving && !claimsQuota) {
		capacityBeingFreed := found // A plan that gets here needs only capacity that is already being released.
		if hash, cacheable := pr.hostStateHash(); cacheable {
			t.FailedSearch = state.FailedSearch{HostStateHash: hash, Until: pr.retryAt, CapacityBeingFreed: capacityBeingFreed}
		}
		return pr.scheduleRetry(capacityBeingFreed)
	}

	// Reserve the capacity for t. It is expected to be free when the slowest victim has released it.
	reserved := state.ReservationSet{Task: t.ID, At: pr.Now, Parts: state.GPUsOnly(plan.Parts)}
	reasons := make([]work.Reason, len(plan.Victims))
	for i, victim := range plan.Victims {
		v := pr.Tasks[victim.Task]
		switch {
		case victim.Action == state.AlreadyLeaving && !allAlreadyLeaving && !pr.includeLowerPriority:
			// Do not list this victim, which is leaving anyway. A reservation counts as a preemption if it lists any
			// victim, and the plan has others.
		case pr.isQuotaOrLoanVictim(victim):
			reserved.ReclaimVictims = append(reserved.ReclaimVictims, v.ID)
		default:
			reserved.OtherVictims = append(reserved.OtherVictims, v.ID)
		}
		reserved.At = max(reserved.At, pr.Now.Add(pr.timeToVacate(v, victim.Action)))
		reasons[i] = pr.reasonFor(victim)
	}

	pr.Emit(reserved)
	for i, victim := range plan.Victims {
		pr.lifecycle.Preempt(victim, reasons[i], t.ID)
	}
	return true
}

func allVictimsAlreadyLeaving(plan recall.Plan) bool {
	return !slices.ContainsFunc(plan.Victims, func(r recall.Victim) bool { return r.Action != state.AlreadyLeaving })
}

// worthRestarts reports whether the waiting time that t saves outweighs the GPU time that restarts waste.
func (pe *Policy) worthRestarts(t *state.Task, plan recall.Plan) bool {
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
	_, at, ok := pe.Cluster.EarliestFit(pe.placer.Query(t), pe.Now, filter.LeaseEnds{Leases: pe.leases, Task: t, End: pe.predictor.ExpectedEnd})
	if !ok || at >= state.Never {
		return true // it might wait for ever
	}
	return elastic.OutweighsCost(at.Sub(pe.Now), max(state.NominalMilli(t.Request()), pe.MinMilli(t)), restartCost)
}

// timeToVacate is how long a victim takes to release its capacity.
func (pe *Policy) timeToVacate(victim *state.Task, action work.MoveKind) time.Duration {
	switch action {
	case work.MoveResizeInPlace:
		return 0
	case work.MovePark:
		return pe.ParkCost(victim).Suspend
	case work.MoveResizeByRestart, work.MoveMigrate:
		return victim.RestartNotice() + pe.Grace(victim)
	}
	if victim.Spec.IsExternalLease() { // A program outside gpupool holds these GPUs.
		return victim.ReleaseGrace()
	}
	return pe.Grace(victim)
}

// reasonFor returns the reason that is shown to a victim's user. It depends on the victim's action and on why the
// preemptor is entitled to the capacity. The first matching case wins.
func (pr *Preemptor) reasonFor(victim recall.Victim) work.Reason {
	victimTask := pr.Tasks[victim.Task]
	preemptorName := pr.NameFor(pr.Task, victimTask)
	switch {
	case victim.Action == state.AlreadyLeaving:
		return work.Reason{}

	case victim.Action == work.MoveRequeueIdle:
		reason := work.Idle.Reasonf("its GPU was idle for %s, and %s needs it",
			work.FormatSeconds(pr.Now.Sub(victimTask.Utilisation.Since)), preemptorName)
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

	case victim.Action == work.MovePreempt && pr.regainsFloor && !pr.WithinGuarantee:
		return work.Preempted.Reasonf("preempted by the models, which lost a GPU to a fault or a drain; it is requeued and keeps its queue position")

	// An idle victim is parked.
	case victim.Action == work.MovePark && victimTask.IsIdle() && pr.Woken:
		return victimTask.WhyParkedIdle(" and "+preemptorName+", which was woken, needs one", pr.Now)
	case victim.Action == work.MovePark && victimTask.IsIdle():
		return victimTask.WhyParkedIdle(" and "+preemptorName+" needs them", pr.Now)

	// The victim borrowed the preemptor's GPU while the preemptor was parked.
	case pr.Woken && pr.hasLentTo(victimTask):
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

func (pe *Policy) describeUtilisation(v *state.Task) string {
	if v.IsIdle() {
		return "it has been idle for " + work.FormatSeconds(pe.Now.Sub(v.Utilisation.Since))
	}
	return "its GPU utilisation over the last ten minutes stayed under " + state.Percent(v.Utilisation.Compute)
}

// hostStateHash hashes the state of the searched hosts, so that a failed search can be skipped while they are
// unchanged. cacheable is false if the result also depends on quotas or on other hosts. Such a search is repeated
// periodically instead.
func (pr *Preemptor) hostStateHash() (hash uint64, cacheable bool) {
	hosts := pr.hosts
	if pr.Woken {
		hosts = []int{pr.Task.CurrentLease.Parts[0].Host}
	}

	hash = pr.passTriggers.HostGenerations[-1] // the entry for cluster-wide changes
	for _, h := range hosts {
		hash = 31*hash + uint64(h)
		hash = 31*hash + pr.passTriggers.HostGenerations[h]
		for _, g := range pr.HostAt(h).GPUs {
			hash *= 31
			if pr.GPUAt(g).Reserved {
				hash++
			}
		}
	}

	dependsOnOtherState := pr.WithinGuarantee || pr.reclaimsLoan || pr.reclaimsFloor || pr.mayResize ||
		pr.hasLowerPriorityVictims || pr.reservationOverstayed || pr.Task.MilliReservedForInference() > 0
	return hash, !dependsOnOtherState
}

// SearchWouldFail reports whether nothing has changed since the task's last search failed.
func (pr *Preemptor) SearchWouldFail() bool {
	hash, cacheable := pr.hostStateHash()
	return cacheable && pr.Now < pr.Task.FailedSearch.Until && pr.Task.FailedSearch.HostStateHash == hash
}

// scheduleRetry sets the time of the next search, unless one is already scheduled. It always returns false, which its
// callers return to report that nothing was preempted.
func (pr *Preemptor) scheduleRetry(capacityBeingFreed bool) bool {
	if t := pr.Task; pr.Now >= t.NextPreemptAt {
		t.NextPreemptAt = pr.Now.Add(SearchInterval)
		if pr.Woken && !t.HasLostClaim() || capacityBeingFreed {
			t.NextPreemptAt = pr.Now.Add(UrgentSearchInterval)
		}
		if pr.WithinGuarantee || pr.reclaimsFloor || pr.reservationOverstayed || pr.hasLowerPriorityVictims { // Retry as soon as a victim becomes eligible.
			t.NextPreemptAt = min(t.NextPreemptAt, pr.retryAt)
		}
		pr.Timers.Add(t.NextPreemptAt, timer.Preempt, work.Owner{Task: t.ID})
	}
	return false
}

// isStuck reports whether a lease still holds its GPUs long after its grace period, as a pod does whose kubelet cannot
// end it. The reservation of its preemptor is reviewed at that same time.
func (pe *Policy) isStuck(l *state.Lease) bool {
	return l.Closing && l.SignalledAt != 0 && pe.Now >= l.SignalledAt.Add(pe.Grace(l.OwningTask)+state.ReviewInterval)
}

// avoidStuckVictims replaces a plan that waits for a stuck lease with one that does not, if there is one. A task does
// that once for each start, so that a fault which keeps all victims from ending does not stop one after another.
func (pr *Preemptor) avoidStuckVictims(plan recall.Plan) recall.Plan {
	t := pr.Task
	isStuck := func(v recall.Victim) bool { return pr.isStuck(pr.LeaseOf(v.Owner)) }
	if t.SecondChoiceEpoch > t.Epoch || !slices.ContainsFunc(plan.Victims, isStuck) {
		return plan
	}
	before := *pr
	pr.skipsStuck = true
	other, ok := pr.findPlan()
	if !ok {
		*pr = before
		return plan
	}
	if !allVictimsAlreadyLeaving(other) && !pr.awaitsMoves(other) {
		t.SecondChoiceEpoch = t.Epoch + 1
	}
	return other
}
