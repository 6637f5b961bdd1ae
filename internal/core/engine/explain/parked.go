package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// describeClaim tells a parked task's user whether its GPUs are still kept for it.
func (ex *Explainer) describeClaim(t *state.Task) string {
	if !t.HasFinishedParking() {
		return ""
	}
	if t.HasLostClaim() {
		return "; its claim on its GPUs has ended, so when it wakes, it waits for any job that has them"
	}
	if end := ex.placer.ClaimEnd(t); end != 0 {
		return "; its GPUs are kept for it until " + filter.TruncateToMinute(end).Text()
	}
	return ""
}

// whyClaimed names the parked tasks that keep a task off parts.
func (ex *Explainer) whyClaimed(t *state.Task, parts []work.Part) work.Reason {
	reason := work.WaitGPUs.Reasonf("the free GPUs belong to parked tasks, and are lent only to tasks that agreed to be requeued")
	var lenders []work.TaskID
	var lastEnd work.Time
	for _, g := range state.GPUsOf(parts) {
		if lender := ex.placer.Claimant(g, t); lender != nil {
			lenders = append(lenders, lender.ID)
			lastEnd = max(lastEnd, cmp.Or(ex.placer.ClaimEnd(lender), state.Never))
		}
	}
	if slices.ContainsFunc(lenders, ex.visibleTo(t)) {
		reason.Msg += "; it waits for " + state.TaskList(lenders, ex.visibleTo(t))
	}
	if lastEnd != 0 && lastEnd < state.Never {
		reason.Msg += "; they are kept until " + filter.TruncateToMinute(lastEnd).Text()
	}
	return reason
}

// waitsForEndlessClaim reports whether t wants the GPUs of a parked task whose claim only an idle limit would end.
func (ex *Explainer) waitsForEndlessClaim(t *state.Task) bool {
	return slices.ContainsFunc(ex.placer.ClaimedGPUsWantedBy(t), func(g int) bool { return ex.placer.BlocksWithoutEnd(ex.placer.Claimant(g, t)) })
}

// describeHolders says which tasks keep a woken task off its GPUs, and until when at the latest.
func (ex *Explainer) describeHolders(t *state.Task) string {
	var holders []work.TaskID
	var end, protectedUntil work.Time
	for _, s := range t.CurrentLease.Parts[0].ParkedSlices {
		for _, l := range ex.LeasesOnGPU(s.GPU) {
			holders = append(holders, l.Task)
			end = max(end, ex.ReleaseAtLimit(l))
			if ex.placer.BorrowsGuaranteeOf(t, l) {
				protectedUntil = max(protectedUntil, t.MayPreemptAt(l.OwningTask))
			} else {
				protectedUntil = state.Never
			}
		}
	}
	text := fmt.Sprintf("they are held by %s, which it cannot preempt now", state.TaskList(holders, ex.visibleTo(t)))
	if ex.Now < protectedUntil && protectedUntil < end && ex.pools.WithinGuarantee(t) {
		return text + "; its tenant's guaranteed quota allows that from " + protectedUntil.Text()
	}
	if end < state.Never {
		text += "; time limits free them by " + filter.TruncateToMinute(end.Add(time.Minute)).Text()
	}
	return text
}
