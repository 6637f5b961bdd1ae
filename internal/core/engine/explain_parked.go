package engine

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// describeClaim tells a parked task's user whether its GPUs are still kept for it.
func (ex *explainer) describeClaim(t *Task) string {
	if !t.hasFinishedParking() {
		return ""
	}
	if t.hasLostClaim() {
		return "; its claim on its GPUs has ended, so when it wakes, it waits for any job that has them"
	}
	if end := ex.placer.claimEnd(t); end != 0 {
		return "; its GPUs are kept for it until " + truncateToMinute(end).Text()
	}
	return ""
}

// whyClaimed names the parked tasks that keep a task off parts.
func (ex *explainer) whyClaimed(t *Task, parts []work.Part) work.Reason {
	reason := work.WaitGPUs.Reasonf("the free GPUs belong to parked tasks, and are lent only to tasks that agreed to be requeued")
	var lenders []work.TaskID
	var lastEnd work.Time
	for _, g := range gpusOf(parts) {
		if lender := ex.placer.claimant(g, t); lender != nil {
			lenders = append(lenders, lender.ID)
			lastEnd = max(lastEnd, cmp.Or(ex.placer.claimEnd(lender), never))
		}
	}
	if slices.ContainsFunc(lenders, ex.visibleTo(t)) {
		reason.Msg += "; it waits for " + taskList(lenders, ex.visibleTo(t))
	}
	if lastEnd != 0 && lastEnd < never {
		reason.Msg += "; they are kept until " + truncateToMinute(lastEnd).Text()
	}
	return reason
}

// IdleWithoutLimit lists a pool's parked tasks that keep jobs waiting, and whose claims only an idle limit would end.
func (e *Engine) IdleWithoutLimit(pool string) (ids []work.TaskID) {
	for _, t := range e.leases.parkedTasks() {
		if t.pool.Name == pool && e.placer.blocksWithoutEnd(t) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

// ForgottenShells lists a pool's detached shells that hold idle GPUs while tasks are queued, because they could not be parked.
// Only an idle limit would end them.
func (e *Engine) ForgottenShells(pool string) (ids []work.TaskID) {
	if p := e.pools.byName[pool]; p == nil || p.queue.Len() == 0 {
		return nil
	}
	for _, l := range e.leases.sorted() {
		t := l.task
		if at := t.detachedDeadline(); t.pool.Name == pool && t.hasOpenLease() && t.lease == l && at != 0 && at < e.env.now &&
			t.idleDeadline() == 0 && t.idleAction() != work.IdleStop && !e.idle.canParkNow(t) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

func (pl *placer) blocksWithoutEnd(parked *Task) bool {
	return parked.lease.Claim.BlocksJob && !parked.WakeRequested && pl.claimEnd(parked) == 0
}

// waitsForEndlessClaim reports whether t wants the GPUs of a parked task whose claim only an idle limit would end.
func (ex *explainer) waitsForEndlessClaim(t *Task) bool {
	return slices.ContainsFunc(ex.placer.claimedGPUsWantedBy(t), func(g int) bool { return ex.placer.blocksWithoutEnd(ex.placer.claimant(g, t)) })
}

// describeHolders says which tasks keep a woken task off its GPUs, and until when at the latest.
func (ex *explainer) describeHolders(t *Task) string {
	var holders []work.TaskID
	var end, protectedUntil work.Time
	for _, s := range t.lease.Parts[0].ParkedSlices {
		for _, l := range ex.leasesOnGPU(s.GPU) {
			holders = append(holders, l.Task)
			end = max(end, ex.releaseAtLimit(l))
			if ex.placer.borrowsGuaranteeOf(t, l) {
				protectedUntil = max(protectedUntil, t.mayPreemptAt(l.task))
			} else {
				protectedUntil = never
			}
		}
	}
	text := fmt.Sprintf("they are held by %s, which it cannot preempt now", taskList(holders, ex.visibleTo(t)))
	if ex.now < protectedUntil && protectedUntil < end && ex.pools.withinGuarantee(t) {
		return text + "; its tenant's guaranteed quota allows that from " + protectedUntil.Text()
	}
	if end < never {
		text += "; time limits free them by " + truncateToMinute(end.Add(time.Minute)).Text()
	}
	return text
}
