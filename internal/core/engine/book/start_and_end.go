package book

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file takes a granted booking from its notice to its end.

// Unbook cancels a booking at somebody's request.
func (bp *Policy) Unbook(ev Unbook) error {
	b := bp.bookings.Get(ev.ID)
	if b == nil {
		return work.NotFoundf("booking %d not found, or already ended", ev.ID)
	}
	bp.End(b, "cancelled by "+ev.By)
	return nil
}

// End ends a booking, and frees its GPUs.
func (bp *Policy) End(b *calendar.Entry, reason string) {
	bp.release(b, state.BookingEnded{ID: b.ID, Tenant: b.Tenant, Reason: reason})
}

// RestoreMissed books again what a wrong clock has ended, once that is set back.
func (bp *Policy) RestoreMissed() {
	for _, b := range bp.bookings.Missed() {
		if b.To > bp.Now && len(bp.bookings.GPUs(b)) > 0 && !bp.bookings.Conflicts(&b.Booking) {
			bp.Emit(state.Booked{Booking: b.Booking})
		}
	}
}

// release emits f, a fact (journal record) that ends or shrinks a booking. External programs that lease the booked GPUs
// may have been asked to give them back, and release withdraws the requests that are no longer needed.
func (bp *Policy) release(b *calendar.Entry, f state.Fact) {
	conflicting := bp.lifecycle.ConflictingLeases(b)
	bp.Emit(f)
	for _, l := range conflicting {
		bp.lifecycle.CancelReleaseRequest(l, "the booking has ended")
	}
}

// Review takes the next step that is due for a booking: it warns or evicts other tenants' tasks, releases unused GPUs,
// or ends the booking. It then schedules the next review.
func (bp *Policy) Review(b *calendar.Entry) {
	if bp.enforceLimit(b) && bp.bookings.Get(b.ID) == nil {
		return
	}
	unusedTimeout := max(bp.pools.ByName[b.Pool].Booking.UnusedTimeout, time.Minute)
	inPool := bp.bookings.GPUs(b)
	unused := slices.DeleteFunc(slices.Clone(b.GPUs), func(n int) bool {
		isOwn := func(h placement.Allocation) bool { return h.Tenant == b.Tenant }
		return slices.Contains(inPool, n) && slices.ContainsFunc(bp.GPUAt(n).Allocations, isOwn)
	})

	reviewed := state.BookingReviewed{ID: b.ID, UnusedSince: b.UnusedSince}
	expired, nextExpiry := bp.unusedThroughout(b, unused, unusedTimeout)
	switch {
	case bp.Now < b.From: // the notice period
		bp.warnConflictingTasks(b)
		reviewed.ReviewAt = b.From
	case bp.Now >= b.To:
		bp.release(b, state.BookingEnded{ID: b.ID, Tenant: b.Tenant, Reason: "it reached its end time", Missed: bp.Now > b.To.Add(time.Minute)})
		return
	case len(unused) == 0 || b.All: // All GPUs are in use, by tasks or for maintenance.
		reviewed.ReviewAt = bp.Now.Add(unusedTimeout)
		reviewed.UnusedSince = 0
	case b.UnusedSince == 0: // Some are newly unused: start the timeout.
		reviewed.ReviewAt = bp.Now.Add(unusedTimeout)
		reviewed.UnusedSince = bp.Now
	case len(expired) == 0: // The timeout is still running.
		reviewed.ReviewAt = nextExpiry
	case len(expired) == len(b.GPUs):
		bp.End(b, "unused for "+work.FormatDuration(unusedTimeout))
		return
	default: // Keep only the GPUs that were used within the timeout.
		shrunk := b.Booking
		shrunk.Shrink(expired, "unused for "+work.FormatDuration(unusedTimeout))
		bp.release(b, state.Booked{Booking: shrunk})
		reviewed.ReviewAt = min(nextExpiry, bp.Now.Add(unusedTimeout))
		if len(expired) == len(unused) {
			reviewed.UnusedSince = 0
		}
	}

	if bp.Now >= b.From && slices.ContainsFunc(bp.lifecycle.ConflictingLeases(b), (*state.Lease).Waking) {
		reviewed.ReviewAt = min(reviewed.ReviewAt, bp.Now.Add(time.Minute)) // a waking task is evicted once it runs
	}
	reviewed.ReviewAt = min(reviewed.ReviewAt, b.To)
	bp.Emit(reviewed)
	if bp.Now >= b.From {
		bp.evictConflictingTasks(b)
	}
	bp.pools.RequestPass(bp.pools.ByName[b.Pool])
}

// unusedThroughout returns those of a booking's unused GPUs that its tenant has not had within the timeout, and when that
// is true of the next. Server downtime is not held against the tenant.
func (bp *Policy) unusedThroughout(b *calendar.Entry, unused []int, timeout time.Duration) (expired []int, next work.Time) {
	next = state.Never
	for _, n := range unused {
		if at := max(b.UnusedSince, b.ReleasedAt[n], bp.RecoveryGraceEnd).Add(timeout); at <= bp.Now {
			expired = append(expired, n)
		} else {
			next = min(next, at)
		}
	}
	return expired, next
}

func (bp *Policy) warnConflictingTasks(b *calendar.Entry) {
	for _, l := range bp.lifecycle.ConflictingLeases(b) {
		bp.Emit(state.Warned{Task: l.Task, At: b.From, Reason: work.Preempted.Reasonf("%s booked by %s from that time", filter.GPUsAre(b.GPUs), b.Tenant), ForBooking: true /* ForBooking */})
	}
}

// evictConflictingTasks evicts other tenants' tasks from the booked GPUs. It skips tasks that are being suspended,
// since they release their GPUs anyway, and tasks that are resuming, since they would lose their work.
func (bp *Policy) evictConflictingTasks(b *calendar.Entry) {
	for _, l := range bp.lifecycle.ConflictingLeases(b) {
		if l.OwningTask.IsParked() || l.Phase() == state.PhaseSuspending {
			continue
		}
		action := work.MovePreempt
		// Parking (suspending) loses no work, so prefer it unless the last attempt to park, wake or resize the task
		// failed.
		if l.OwningTask.IdleAction() == work.IdlePark && l.OwningTask.FailedMoves == 0 && bp.Parkable(l.OwningTask) {
			action = work.MovePark
		}
		bp.lifecycle.Evict(l, action, work.Preempted.Reasonf("%s booked by %s until %s", filter.GPUsAre(b.GPUs), b.Tenant, b.To.Text()))
	}
}
