package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/recall"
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
	return t.isBatchJob() && limit > 0 && (since != 0 && en.now.Sub(since) >= limit || t.isUnusedSinceSpared())
}

// isUnusedSinceSpared also holds just after a restart or a resume, before a job is classified as idle again.
func (t *Task) isUnusedSinceSpared() bool {
	return t.Utilisation.Spared || t.sparedIdleSince != 0 && t.window != nil && t.window.IdleSince() == t.sparedIdleSince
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
	switch {
	case !t.isBatchJob():
		return false
	case !ip.hostAt(t.lease.Parts[0].Host).Up:
		return true
	case t.FailedMoves > 0:
		return false
	case !ip.parkable(t):
		return t.Utilisation.Spared
	}
	t.parkedFor = ip.placer.taskThatWantsGPUsOf(t)
	if t.parkedFor != 0 || ip.placer.othersBookedGPUsOf(t) {
		return false
	}
	t.sparedIdleSince = t.idleSince()
	if u := t.Utilisation; !u.Spared {
		u.Spared = true
		ip.emit(UtilisationClassified{t.ID, u})
	}
	return true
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

// parkSparedJobs parks the spared jobs that could make a plan's preemptions unnecessary, and reports whether there were
// any. They run only because nobody has wanted their GPUs, so no task should lose its work while they do.
func (pr *preemptor) parkSparedJobs(plan recall.Plan) bool {
	t := pr.task
	isInTheWay := func(v *Task) bool {
		if slices.ContainsFunc(plan.Victims, func(r recall.Victim) bool { return r.Task == v.ID }) {
			return true
		}
		if t.IsParked() {
			return v.lease.Parts[0].Host == t.lease.Parts[0].Host
		}
		holds := func(g *placement.GPU) bool { return slices.Contains(gpusOf(v.lease.heldParts()), g.Number) }
		return pr.includeLowerPriority && v.Tenant() == t.Tenant() || slices.ContainsFunc(pr.suitableGPUs(t.pool, t.request()), holds)
	}
	var spared []*Task
	for _, leases := range pr.leases.onHost { // map order is irrelevant: sorted below
		for _, l := range leases {
			v := l.task
			if v.isUnusedSinceSpared() && v.lease == l && pr.isBatchJobPastIdleLimit(v) && pr.parkable(v) && v.FailedMoves == 0 && isInTheWay(v) {
				spared = append(spared, v)
			}
		}
	}
	slices.SortFunc(spared, (*Task).compare)
	for _, v := range spared {
		v.parkedFor = t.ID
		pr.lifecycle.park(v, work.Idle.Reasonf("parked because its GPUs were idle for longer than the idle limit of pool %s", v.pool.Name), 0)
	}
	return len(spared) > 0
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
	// The park may have changed what that task seems to wait for. If it still waits, it would have t parked again at once.
	if cause := ip.tasks[t.parkedFor]; cause != nil && cause.inQueue {
		return false
	}
	isClaimedByOther := func(other *Task) bool { return other != t && other.wantsItsGPUs() }
	isTaken := func(g int) bool {
		return !ip.gpuAt(g).IsUnallocated() || !ip.placer.inService(ip.gpuAt(g)) ||
			slices.ContainsFunc(ip.leases.parkedTasksByGPU[g], isClaimedByOther) || slices.Contains(ip.placer.excludedGPUs(t), g)
	}
	return !anyGPU(t.lease.Parts[0].originalParts(), isTaken) &&
		ip.placer.whyWakeForbidden(t).Code == "" && !ip.placer.othersBookedGPUsOf(t) && ip.placer.taskThatWantsGPUsOf(t) == 0
}

// partsHeldOrParkedFrom lists what a task holds, or held before it was parked.
func (t *Task) partsHeldOrParkedFrom() []work.Part {
	if t.IsParked() {
		return t.lease.Parts[0].originalParts()
	}
	return t.lease.heldParts()
}

// othersBookedGPUsOf reports whether a booking would preempt t, which may be training by then.
func (pl *placer) othersBookedGPUsOf(t *Task) bool {
	gpus := gpusOf(t.partsHeldOrParkedFrom())
	isInTheWay := func(b *booking.Entry) bool {
		isItsGPU := func(g int) bool { return slices.Contains(gpus, g) }
		return b.Tenant != t.Tenant() && slices.ContainsFunc(b.GPUs, isItsGPU) && pl.latestReleaseTime(t) > b.From
	}
	return slices.ContainsFunc(pl.bookings.All(), isInTheWay)
}

// taskThatWantsGPUsOf returns a queued task that waits for GPUs like those of t, or for their quota. It is 0 if none does.
func (pl *placer) taskThatWantsGPUsOf(t *Task) work.TaskID {
	parts := t.partsHeldOrParkedFrom()
	gpus := gpusOf(parts)
	wants := func(queued *Task) bool {
		if queued.IsParked() {
			return !queued.PinnedToOriginalGPUs && queued.lease.Parts[0].Host == parts[0].Host ||
				slices.ContainsFunc(gpus, queued.lease.Parts[0].heldBeforeParking)
		}
		for _, g := range pl.suitableGPUs(t.pool, queued.request()) {
			if slices.Contains(gpus, g.Number) {
				// The GPUs of a parked job are free, so a task that would lack them now waits for something else.
				return pl.lacksGPUs(queued) || t.IsParked() && pl.mayStartOnGPUs(queued)
			}
		}
		return false
	}
	for _, p := range pl.pools.all {
		mayUseThem := p == t.pool || p.backlogged() && slices.Contains(p.BorrowFrom, t.pool.Name)
		for _, queued := range pl.pools.subQueueHeads(p) {
			if mayUseThem && wants(queued) || pl.waitsForQuotaOf(t, queued) {
				return queued.ID
			}
		}
	}
	return 0
}

// waitsForQuotaOf reports whether a queued task waits at a limit towards which the GPUs of t may count, wherever it
// would run.
func (pl *placer) waitsForQuotaOf(t, queued *Task) bool {
	if queued.request().NeedsNoGPU() || pl.waitsForAnEnd(queued) {
		return false
	}
	if queued.Tenant() == t.Tenant() {
		if _, overLimit := pl.quota.OverLimitGPUs(queued.Tenant(), pl.minMilli(queued)); overLimit.Code != "" {
			return true
		}
	}
	return !queued.IsParked() &&
		(pl.whyBlocked(queued).Code == work.WaitGuarantee || queued.pool == t.pool && pl.blockedByLatencyReserve(queued))
}

// waitsForAnEnd reports whether a task is held by a limit on the number of running tasks. Parked tasks still count there.
func (pl *placer) waitsForAnEnd(t *Task) bool {
	a := pl.arrays[t.Array]
	return !t.IsParked() &&
		(a != nil && a.limit > 0 && a.running >= a.limit || pl.quota.WhyOverLimit(t.Tenant(), quota.Usage{Running: 1}).Code != "")
}
