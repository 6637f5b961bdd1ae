package engine

import (
	"maps"
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file predicts when a queued model worker gets its GPUs, so that the gateway can tell its callers.
//
// The method is that of the shadow time in EASY backfilling (Lifka, "The ANL/IBM SP scheduling system", 1995): give each
// lease a time at which it leaves, and find the first of those times at which the waiting task fits. There, a job leaves
// at its time limit. Here it can also leave at its predicted end, or when the worker may preempt it. That last time comes
// from the rules of the real search for victims, so that the two agree.

// jobsInTheWay says whether a queued worker waits for other tasks, until when, and whether a guarantee would help.
func (pe *preemption) jobsInTheWay(worker *Task) work.JobsInTheWay {
	if r := worker.Reservation(); r != nil && r.preempts() { // Its victims are already leaving.
		return work.JobsInTheWay{Blocked: true, Until: r.At, Preempts: true}
	}
	wait := pe.waitForJobs(worker)
	if wait.Blocked {
		wait.AdvisedGPUs, wait.GuaranteeBy = pe.adviseGuarantee(worker, wait)
	}
	return wait
}

// waitForJobs is the part of a worker's wait that jobs and bookings cause. Other workers are assumed to leave, since the
// models' own scheduler decides about those.
func (pe *preemption) waitForJobs(worker *Task) work.JobsInTheWay {
	if !pe.cluster.Feasible(worker.pool.Name, worker.request(), true /* onlyUsable */) {
		return work.JobsInTheWay{} // It would not fit an empty pool either.
	}
	start := pe.predictStart(worker, assumptions{otherWorkersLeave: true})
	switch bookedUntil := pe.bookedUntil(worker); {
	case start.at <= pe.now:
		return work.JobsInTheWay{}
	case bookedUntil < start.at:
		return work.JobsInTheWay{Blocked: true, Until: bookedUntil, Booked: true}
	case start.at == never || !start.byPreemption && pe.hasJobAhead(worker):
		return work.JobsInTheWay{Blocked: true}
	default:
		return work.JobsInTheWay{Blocked: true, Until: start.at, Preempts: start.byPreemption}
	}
}

// adviseGuarantee returns the guaranteed quota that would cover a blocked worker, and when it would then start. Both are 0
// unless that would shorten its wait.
func (pe *preemption) adviseGuarantee(worker *Task, wait work.JobsInTheWay) (gpus int, startsBy work.Time) {
	if pe.pools.withinGuarantee(worker) || pe.placer.whyBlocked(worker).Code != "" {
		return 0, 0
	}
	neededMilli := pe.quota.Charged(worker.Tenant()).BlockedMilli + pe.minMilli(worker)
	gpus = (neededMilli + 999) / 1000 // rounded up to whole GPUs
	start := pe.predictStart(worker, assumptions{otherWorkersLeave: true, hasGuarantee: true})
	// Guarantees that add up to more than the cluster are scaled down, after which this one would not cover the worker.
	if start.at == never || wait.EndsBy(start.at) || !pe.quota.CanGuarantee(worker.Tenant(), 1000*gpus) {
		return 0, 0
	}
	return gpus, start.at
}

// makesRoomBy reports whether a queued worker gets its GPUs by some time, or at any time by preempting, if no other worker
// leaves.
func (pe *preemption) makesRoomBy(worker *Task, deadline work.Time) bool {
	if r := worker.Reservation(); r != nil && r.preempts() {
		return true
	}
	start := pe.predictStart(worker, assumptions{})
	return start.byPreemption || start.at <= deadline
}

// bookedUntil is the end of the first booking in a worker's way, if nothing but bookings is. Otherwise it is never.
func (pe *preemption) bookedUntil(worker *Task) work.Time {
	until := never
	for _, b := range pe.placer.bookings.All() {
		if b.Pool == worker.pool.Name && !pe.placer.mayUseBooked(worker, b) {
			until = min(until, b.To)
		}
	}
	if until == never || pe.cluster.Find(pe.placer.query(worker)) == nil {
		return never
	}
	return until
}

// hasJobAhead reports whether a queued job would get the next free GPUs before a worker.
func (pe *preemption) hasJobAhead(worker *Task) bool {
	if worker.Reservation() != nil || pe.pools.withinFloor(worker) || pe.pools.withinGuarantee(worker) {
		return false
	}
	return slices.ContainsFunc(worker.pool.Reservations, func(r *Reservation) bool { return !pe.tasks[r.Task].IsModelWorker() })
}

// assumptions are what a prediction takes for granted.
type assumptions struct {
	otherWorkersLeave bool // now, unless they are being replaced
	hasGuarantee      bool // the worker is within a guaranteed quota, even if it has none
}

// predictedStart is when a worker fits.
type predictedStart struct {
	at           work.Time // never if that is unknown
	byPreemption bool      // a lease that leaves at that time is preempted for it
}

// predictStart finds the first time at which enough leases have left for a worker.
func (pe *preemption) predictStart(worker *Task, assume assumptions) predictedStart {
	d := pe.predictDepartures(worker, assume)
	if assume.otherWorkersLeave && !d.jobsHoldGPUs && len(pe.placer.bookedGPUs(worker)) == 0 {
		return predictedStart{at: pe.now}
	}
	at := pe.firstFit(worker, d.leavesAt)
	return predictedStart{at: at, byPreemption: d.isPreemptionTime[at]}
}

// predictedDepartures says when the leases on a pool's hosts leave.
type predictedDepartures struct {
	leavesAt         map[*Lease]work.Time // never, or no entry, for one that stays
	isPreemptionTime map[work.Time]bool
	jobsHoldGPUs     bool
}

func (pe *preemption) predictDepartures(worker *Task, assume assumptions) predictedDepartures {
	d := predictedDepartures{leavesAt: map[*Lease]work.Time{}, isPreemptionTime: map[work.Time]bool{}}
	rights := pe.fullRights(worker, assume)
	for _, l := range pe.leases.byKey { // map order is irrelevant: the results are maps and a boolean
		switch {
		case pe.hostAt(l.Parts[0].Host).Pool != worker.pool.Name:
		case !l.task.IsModelWorker():
			preempted := rights.preemptedBy(l)
			d.leavesAt[l] = min(pe.knownEnd(l), preempted)
			d.isPreemptionTime[preempted] = preempted < never
			d.jobsHoldGPUs = d.jobsHoldGPUs || l.milli() > 0
		case assume.otherWorkersLeave && !l.isReplaced():
			d.leavesAt[l] = pe.now
		}
	}
	return d
}

// firstFit is the earliest of now and the given times at which a worker fits without the leases that have left, or never.
// Each departure only adds room, so a binary search finds it.
func (pe *preemption) firstFit(worker *Task, leavesAt map[*Lease]work.Time) work.Time {
	times := append([]work.Time{pe.now}, slices.Sorted(maps.Values(leavesAt))...)
	times = without(slices.Compact(times), never)

	// Reservations and the GPUs that the worker may not use are marks in the index that placement searches. The search must
	// ignore the former, which hasJobAhead accounts for, and see the latter. Both changes are undone, and emit no fact.
	suspended := pe.suspendReservations(worker.pool.Reservations)
	defer pe.reinstateReservations(worker.pool, suspended)
	unhide := pe.placer.hideForbidden(worker)
	defer unhide()

	i := sort.Search(len(times), func(i int) bool {
		_, fits := pe.placer.fitWithout(worker, func(l *Lease) bool { return leavesAt[l] != 0 && leavesAt[l] <= times[i] })
		return fits
	})
	if i == len(times) {
		return never
	}
	return times[i]
}

// knownEnd is when a lease ends by its time limit or, at p90, by a prediction. It is never if neither is known.
func (pe *preemption) knownEnd(l *Lease) work.Time {
	end := pe.latestReleaseTime(l.task)
	if left := pe.predictor.timeLeft(l.task); left.HasEvidence() {
		end = min(end, pe.now.Add(left.P90))
	}
	return max(end, pe.now)
}

// fullRights returns a worker as a preemptor with all the rights that it gets by waiting. newPreemptor differs in that it
// grants only those of a search that is due now, and a real search turns to its last resort only after a first has failed.
func (pe *preemption) fullRights(worker *Task, assume assumptions) *preemptor {
	guaranteed := assume.hasGuarantee || pe.mayClaimQuota(worker)
	pr := &preemptor{
		preemption:      pe,
		task:            worker,
		withinGuarantee: guaranteed,
		lastResort:      guaranteed,
		reclaimsLoan:    worker.pool.borrowers > 0,
		reclaimsFloor:   pe.pools.reclaimsFloor(worker),
		regainsFloor:    pe.pools.regainsFloor(worker),
	}
	pr.noteShieldedBorrowers()
	return pr
}

// preemptedBy is when a lease will have been preempted for the preemptor, or never: the end of its minimum run time, plus
// the time that it needs to vacate its GPUs.
func (pr *preemptor) preemptedBy(l *Lease) work.Time {
	v := l.task
	if l.Closing || v.nonPreemptible() || pr.pdbProtected[l.Task] {
		return never
	}
	if pr.lentFloorTo(v) {
		return pr.now
	}
	victim := recall.Victim{Candidate: recall.Candidate{Tenant: v.Tenant(), Parts: l.heldParts(), UnprotectedByQuota: pr.borrows(l)}}
	if !pr.hasClaimOn(v) || !pr.quotasAllow([]recall.Victim{victim}) {
		return never
	}
	at := max(pr.task.mayPreemptAt(v), pr.now)
	if pr.goesAfterBorrowers(l) {
		at = max(at, pr.borrowersShieldedUntil)
	}
	return at.Add(pr.timeToVacate(v, work.MovePreempt))
}
