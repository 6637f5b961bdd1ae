package preempt

import (
	"maps"
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file predicts when a queued model worker gets its GPUs, so that the gateway can tell its callers.
//
// The method is that of the shadow time in EASY backfilling (Lifka, "The ANL/IBM SP scheduling system", 1995): give each
// lease a time at which it leaves, and find the first of those times at which the waiting task fits. There, a job leaves
// at its time limit. Here it can also leave at its predicted end, or when the worker may preempt it. That last time comes
// from the rules of the real search for victims, so that the two agree.

// JobsInTheWay says whether a queued worker waits for other tasks, until when, and whether a guarantee would help.
func (pe *Policy) JobsInTheWay(worker *state.Task) work.JobsInTheWay {
	if r := worker.Reservation(); r != nil && r.Preempts() { // Its victims are already leaving.
		return work.JobsInTheWay{Blocked: true, Until: r.At, Preempts: true}
	}
	wait := pe.WaitForJobs(worker)
	if wait.Blocked {
		wait.AdvisedGPUs, wait.GuaranteeBy = pe.adviseGuarantee(worker, wait)
	}
	return wait
}

// WaitForJobs is the part of a worker's wait that jobs and bookings cause. Other workers are assumed to leave, since the
// models' own scheduler decides about those.
func (pe *Policy) WaitForJobs(worker *state.Task) work.JobsInTheWay {
	if !pe.Cluster.Feasible(worker.Pool.Name, worker.Request(), true /* onlyUsable */) {
		return work.JobsInTheWay{} // It would not fit an empty pool either.
	}
	start := pe.predictStart(worker, assumptions{otherWorkersLeave: true})
	switch bookedUntil := pe.bookedUntil(worker); {
	case start.at <= pe.Now:
		return work.JobsInTheWay{}
	case bookedUntil < start.at:
		return work.JobsInTheWay{Blocked: true, Until: bookedUntil, Booked: true}
	case start.at == state.Never || !start.byPreemption && pe.hasJobAhead(worker):
		return work.JobsInTheWay{Blocked: true}
	default:
		return work.JobsInTheWay{Blocked: true, Until: start.at, Preempts: start.byPreemption}
	}
}

// adviseGuarantee returns the guaranteed quota that would cover a blocked worker, and when it would then start. Both are 0
// unless that would shorten its wait.
func (pe *Policy) adviseGuarantee(worker *state.Task, wait work.JobsInTheWay) (gpus int, startsBy work.Time) {
	if pe.pools.WithinGuarantee(worker) || pe.placer.WhyBlocked(worker).Code != "" {
		return 0, 0
	}
	neededMilli := pe.quota.Charged(worker.Tenant()).BlockedMilli + pe.MinMilli(worker)
	gpus = (neededMilli + 999) / 1000 // rounded up to whole GPUs
	start := pe.predictStart(worker, assumptions{otherWorkersLeave: true, hasGuarantee: true})
	// Guarantees that add up to more than the cluster are scaled down, after which this one would not cover the worker.
	if start.at == state.Never || wait.EndsBy(start.at) || !pe.quota.CanGuarantee(worker.Tenant(), 1000*gpus) {
		return 0, 0
	}
	return gpus, start.at
}

// MakesRoomBy reports whether a queued worker gets its GPUs by some time, or at any time by preempting, if no other worker
// leaves.
func (pe *Policy) MakesRoomBy(worker *state.Task, deadline work.Time) bool {
	if r := worker.Reservation(); r != nil && r.Preempts() {
		return true
	}
	start := pe.predictStart(worker, assumptions{})
	return start.byPreemption || start.at <= deadline
}

// bookedUntil is the end of the first booking in a worker's way, if nothing but bookings is. Otherwise it is never.
func (pe *Policy) bookedUntil(worker *state.Task) work.Time {
	until := state.Never
	for _, b := range pe.placer.Bookings.All() {
		if b.Pool == worker.Pool.Name && !pe.placer.MayUseBooked(worker, b) {
			until = min(until, b.To)
		}
	}
	if until == state.Never || pe.Cluster.Find(pe.placer.Query(worker)) == nil {
		return state.Never
	}
	return until
}

// hasJobAhead reports whether a queued job would get the next free GPUs before a worker.
func (pe *Policy) hasJobAhead(worker *state.Task) bool {
	if worker.Reservation() != nil || pe.pools.WithinFloor(worker) || pe.pools.WithinGuarantee(worker) {
		return false
	}
	return slices.ContainsFunc(worker.Pool.Reservations, func(r *state.Reservation) bool { return !pe.Tasks[r.Task].IsModelWorker() })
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
func (pe *Policy) predictStart(worker *state.Task, assume assumptions) predictedStart {
	d := pe.predictDepartures(worker, assume)
	if assume.otherWorkersLeave && !d.jobsHoldGPUs && len(pe.placer.BookedGPUs(worker)) == 0 {
		return predictedStart{at: pe.Now}
	}
	at := pe.firstFit(worker, d.leavesAt)
	return predictedStart{at: at, byPreemption: d.isPreemptionTime[at]}
}

// predictedDepartures says when the leases on a pool's hosts leave.
type predictedDepartures struct {
	leavesAt         map[*state.Lease]work.Time // never, or no entry, for one that stays
	isPreemptionTime map[work.Time]bool
	jobsHoldGPUs     bool
}

func (pe *Policy) predictDepartures(worker *state.Task, assume assumptions) predictedDepartures {
	d := predictedDepartures{leavesAt: map[*state.Lease]work.Time{}, isPreemptionTime: map[work.Time]bool{}}
	rights := pe.fullRights(worker, assume)
	for _, l := range pe.leases.ByKey { // map order is irrelevant: the results are maps and a boolean
		switch {
		case pe.HostAt(l.Parts[0].Host).Pool != worker.Pool.Name:
		case !l.OwningTask.IsModelWorker():
			preempted := rights.preemptedBy(l)
			d.leavesAt[l] = min(pe.knownEnd(l), preempted)
			d.isPreemptionTime[preempted] = preempted < state.Never
			d.jobsHoldGPUs = d.jobsHoldGPUs || l.Milli() > 0
		case assume.otherWorkersLeave && !l.IsReplaced():
			d.leavesAt[l] = pe.Now
		}
	}
	return d
}

// firstFit is the earliest of now and the given times at which a worker fits without the leases that have left, or never.
// Each departure only adds room, so a binary search finds it.
func (pe *Policy) firstFit(worker *state.Task, leavesAt map[*state.Lease]work.Time) work.Time {
	times := append([]work.Time{pe.Now}, slices.Sorted(maps.Values(leavesAt))...)
	times = state.Without(slices.Compact(times), state.Never)

	// Reservations and the GPUs that the worker may not use are marks in the index that placement searches. The search must
	// ignore the former, which hasJobAhead accounts for, and see the latter. Both changes are undone, and emit no fact.
	suspended := pe.SuspendReservations(worker.Pool.Reservations)
	defer pe.ReinstateReservations(worker.Pool, suspended)
	unhide := pe.placer.HideForbidden(worker)
	defer unhide()

	i := sort.Search(len(times), func(i int) bool {
		_, fits := pe.placer.FitWithout(worker, func(l *state.Lease) bool { return leavesAt[l] != 0 && leavesAt[l] <= times[i] })
		return fits
	})
	if i == len(times) {
		return state.Never
	}
	return times[i]
}

// knownEnd is when a lease ends by its time limit or, at p90, by a prediction. It is never if neither is known.
func (pe *Policy) knownEnd(l *state.Lease) work.Time {
	end := pe.LatestReleaseTime(l.OwningTask)
	if left := pe.predictor.TimeLeft(l.OwningTask); left.HasEvidence() {
		end = min(end, pe.Now.Add(left.P90))
	}
	return max(end, pe.Now)
}

// fullRights returns a worker as a preemptor with all the rights that it gets by waiting. NewPreemptor differs in that it
// grants only those of a search that is due now, and a real search turns to its last resort only after a first has failed.
func (pe *Policy) fullRights(worker *state.Task, assume assumptions) *Preemptor {
	guaranteed := assume.hasGuarantee || pe.MayClaimQuota(worker)
	pr := &Preemptor{
		Policy:          pe,
		Task:            worker,
		WithinGuarantee: guaranteed,
		LastResort:      guaranteed,
		reclaimsLoan:    worker.Pool.Borrowers > 0,
		reclaimsFloor:   pe.pools.ReclaimsFloor(worker),
		regainsFloor:    pe.pools.RegainsFloor(worker),
	}
	pr.noteShieldedBorrowers()
	return pr
}

// preemptedBy is when a lease will have been preempted for the preemptor, or never: the end of its minimum run time, plus
// the time that it needs to vacate its GPUs.
func (pr *Preemptor) preemptedBy(l *state.Lease) work.Time {
	v := l.OwningTask
	if l.Closing || v.NonPreemptible() || pr.PDBProtected[l.Task] {
		return state.Never
	}
	if pr.lentFloorTo(v) {
		return pr.Now
	}
	victim := recall.Victim{Candidate: recall.Candidate{Tenant: v.Tenant(), Parts: l.HeldParts(), UnprotectedByQuota: pr.Borrows(l)}}
	if !pr.hasClaimOn(v) || !pr.QuotasAllow([]recall.Victim{victim}) {
		return state.Never
	}
	at := max(pr.Task.MayPreemptAt(v), pr.Now)
	if pr.goesAfterBorrowers(l) {
		at = max(at, pr.borrowersShieldedUntil)
	}
	return at.Add(pr.timeToVacate(v, work.MovePreempt))
}
