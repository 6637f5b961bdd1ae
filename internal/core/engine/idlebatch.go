package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Nobody sends a request to a batch job, so nothing would wake one that the idle limit has parked. It may just be
// preparing its data. It is therefore parked only while another task wants its GPUs, and woken once none does.

// isBatchJob reports whether a task runs unattended.
func (t *Task) isBatchJob() bool {
	return classOf(t) == work.Training && t.Spec.Terminal == (work.Terminal{}) && !t.Spec.IsExternalLease()
}

// isBatchJobPastIdleLimit also covers a job with --on-idle park whose CPU work has stopped counting at the limit.
func (en *env) isBatchJobPastIdleLimit(t *Task) bool {
	limit, since := t.poolLimit().MaxIdle, t.idleSince()
	if t.window != nil && t.window.GPUsIdleSince() != 0 {
		since = min(since, t.window.GPUsIdleSince())
	}
	return t.isBatchJob() && limit > 0 && since != 0 && en.now.Sub(since) >= limit
}

// isSparedBatchJob reports whether a job still runs only because nobody wants its GPUs. It can be parked at once.
func (en *env) isSparedBatchJob(t *Task) bool {
	due := t.idleDeadline()
	isDue := due != 0 && due == t.AnnouncedDeadlines.IdleDeadline && en.now >= max(due, en.recoveryGraceEnd)
	return isDue && t.isBatchJob() && en.parkable(t) && t.FailedMoves == 0
}

// sparesBatchJob reports whether a job goes on past its idle limit. One that cannot be parked is ended all the same, but
// not merely because its host is out of reach, or because others have taken the host's memory since it was spared.
func (ip *idlePolicy) sparesBatchJob(t *Task) bool {
	if !t.isBatchJob() {
		return false
	}
	wouldPark := ip.parkable(t) && t.FailedMoves == 0 || !ip.hostAt(t.lease.Parts[0].Host).Up
	if !wouldPark {
		return t.sparedIdleSince == t.idleSince() && t.FailedMoves == 0
	}
	t.sparedIdleSince = t.idleSince()
	return !ip.placer.othersWantGPUsOf(t)
}

// reviewBatchJobs follows a scheduling cycle. It parks the jobs past their idle limit whose GPUs are now wanted, and
// wakes one whose GPUs no longer are. It reports whether it did either, which calls for another cycle.
func (ip *idlePolicy) reviewBatchJobs() (changed bool) {
	for _, p := range ip.pools.all {
		if len(ip.placer.bookings.All()) == 0 && (!p.scheduled || p.queue.Len() == 0 && len(p.BorrowFrom) == 0) {
			continue
		}
		for _, t := range ip.idleTasksInReachOf(p) {
			if ip.isSparedBatchJob(t) {
				ip.enforceIdleLimit(t)
				changed = changed || !ip.parkable(t)
			}
		}
	}
	var first *Task
	for _, parked := range ip.leases.parkedTasksByGPU { // map order is irrelevant: the lowest ID is chosen
		for _, t := range parked {
			if (first == nil || t.ID < first.ID) && ip.mayResumeUnasked(t) {
				first = t
			}
		}
	}
	if first != nil {
		first.sparedIdleSince = first.usageWindow().IdleSince() // It gets no new limit, or the next task would wait that out.
		ip.emit(WakeRequested{first.ID, "the scheduler, because no other task wants its GPUs"})
	}
	return changed || first != nil
}

// idleTasksInReachOf lists, by ID, the idle tasks of a pool and of those that it borrows from.
func (ip *idlePolicy) idleTasksInReachOf(p *pool) (idle []*Task) {
	for _, other := range ip.pools.all {
		if other == p || slices.Contains(p.BorrowFrom, other.Name) {
			idle = append(idle, other.idle...)
		}
	}
	slices.SortFunc(idle, (*Task).compare)
	return idle
}

// mayResumeUnasked reports whether a job that the idle limit has parked can resume at once, at nobody's cost.
func (ip *idlePolicy) mayResumeUnasked(t *Task) bool {
	if !t.lease.Claim.ResumesWhenFree || t.WakeRequested || t.lease.Closing {
		return false
	}
	isClaimedByOther := func(other *Task) bool { return other != t && other.wantsItsGPUs() }
	isTaken := func(g int) bool {
		return !ip.gpuAt(g).IsUnallocated() || !ip.placer.inService(ip.gpuAt(g)) ||
			slices.ContainsFunc(ip.leases.parkedTasksByGPU[g], isClaimedByOther) || slices.Contains(ip.placer.excludedGPUs(t), g)
	}
	return !anyGPU(t.lease.Parts[0].originalParts(), isTaken) &&
		ip.placer.whyWakeForbidden(t).Code == "" && !ip.placer.othersWantGPUsOf(t)
}

// othersWantGPUsOf reports whether a queued task waits for GPUs like those that t holds, or held before it was parked. A
// booking of them counts too, because it would preempt t, which may be training by then.
func (pl *placer) othersWantGPUsOf(t *Task) bool {
	parts := t.lease.heldParts()
	if t.IsParked() {
		parts = t.lease.Parts[0].originalParts()
	}
	gpus := gpusOf(parts)
	isInTheWay := func(b *booking.Entry) bool {
		isItsGPU := func(g int) bool { return slices.Contains(gpus, g) }
		return b.Tenant != t.Tenant() && slices.ContainsFunc(b.GPUs, isItsGPU) && pl.latestReleaseTime(t) > b.From
	}
	if slices.ContainsFunc(pl.bookings.All(), isInTheWay) {
		return true
	}
	wants := func(queued *Task) bool {
		if queued.IsParked() {
			return !queued.PinnedToOriginalGPUs && queued.lease.Parts[0].Host == parts[0].Host ||
				slices.ContainsFunc(gpus, queued.lease.Parts[0].heldBeforeParking)
		}
		for _, g := range pl.suitableGPUs(t.pool, queued.request()) {
			if slices.Contains(gpus, g.Number) {
				// Whatever parks t must also keep it parked, or it would be parked and woken in turn.
				return pl.lacksGPUs(queued) || pl.waitsForQuotaOf(t, queued) || t.IsParked() && pl.mayStartOnGPUs(queued)
			}
		}
		return false
	}
	return slices.ContainsFunc(pl.pools.all, func(p *pool) bool {
		mayUseThem := p == t.pool || p.backlogged() && slices.Contains(p.BorrowFrom, t.pool.Name)
		return mayUseThem && slices.ContainsFunc(pl.pools.subQueueHeads(p), wants)
	})
}

// waitsForQuotaOf reports whether a queued task waits at a limit towards which the GPUs of t may count.
func (pl *placer) waitsForQuotaOf(t, queued *Task) bool {
	if queued.request().NeedsNoGPU() {
		return false
	}
	_, overLimit := pl.quota.OverLimitGPUs(queued.Tenant(), pl.minMilli(queued))
	return queued.Tenant() == t.Tenant() && overLimit.Code != "" ||
		pl.whyBlocked(queued).Code == work.WaitGuarantee || pl.blockedByLatencyReserve(queued)
}
