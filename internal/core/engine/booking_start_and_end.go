package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file takes a granted booking from its notice to its end.

func (bp *bookingPolicy) unbook(ev Unbook) error {
	b := bp.bookings.Get(ev.ID)
	if b == nil {
		return work.NotFoundf("booking %d not found, or already ended", ev.ID)
	}
	bp.end(b, "cancelled by "+ev.By)
	return nil
}

func (bp *bookingPolicy) end(b *booking.Entry, reason string) {
	bp.release(b, BookingEnded{ID: b.ID, Tenant: b.Tenant, Reason: reason})
}

// release emits f, a fact (journal record) that ends or shrinks a booking. External programs that lease the booked GPUs
// may have been asked to give them back, and release withdraws the requests that are no longer needed.
func (bp *bookingPolicy) release(b *booking.Entry, f Fact) {
	conflicting := bp.lifecycle.conflictingLeases(b)
	bp.emit(f)
	for _, l := range conflicting {
		bp.lifecycle.cancelReleaseRequest(l, "the booking has ended")
	}
}

// review takes the next step that is due for a booking: it warns or evicts other tenants' tasks, releases unused GPUs,
// or ends the booking. It then schedules the next review.
func (bp *bookingPolicy) review(b *booking.Entry) {
	if bp.enforceLimit(b) && bp.bookings.Get(b.ID) == nil {
		return
	}
	unusedTimeout := max(bp.pools.byName[b.Pool].Booking.UnusedTimeout, time.Minute)
	inPool := bp.bookings.GPUs(b)
	unused := slices.DeleteFunc(slices.Clone(b.GPUs), func(n int) bool {
		isOwn := func(h placement.Allocation) bool { return h.Tenant == b.Tenant }
		return slices.Contains(inPool, n) && slices.ContainsFunc(bp.gpuAt(n).Allocations, isOwn)
	})

	reviewed := BookingReviewed{ID: b.ID, UnusedSince: b.UnusedSince}
	unusedSince := max(b.UnusedSince, bp.recoveryGraceEnd) // server downtime is not held against the tenant
	switch {
	case bp.now < b.From: // the notice period
		bp.warnConflictingTasks(b)
		reviewed.ReviewAt = b.From
	case bp.now >= b.To:
		bp.end(b, "it reached its end time")
		return
	case len(unused) == 0 || b.All: // All GPUs are in use, by tasks or for maintenance.
		reviewed.ReviewAt = bp.now.Add(unusedTimeout)
		reviewed.UnusedSince = 0
	case b.UnusedSince == 0: // Some are newly unused: start the timeout.
		reviewed.ReviewAt = bp.now.Add(unusedTimeout)
		reviewed.UnusedSince = bp.now
	case bp.now < unusedSince.Add(unusedTimeout): // The timeout is still running.
		reviewed.ReviewAt = unusedSince.Add(unusedTimeout)
	case len(unused) == len(b.GPUs): // The timeout has passed, and no GPU is in use.
		bp.end(b, "unused for "+work.FormatDuration(unusedTimeout))
		return
	default: // The timeout has passed: keep only the GPUs in use.
		shrunk := b.Booking
		shrunk.Shrink(unused, "unused for "+work.FormatDuration(unusedTimeout))
		bp.release(b, Booked{Booking: shrunk})
		reviewed.ReviewAt = bp.now.Add(unusedTimeout)
		reviewed.UnusedSince = 0
	}

	if bp.now >= b.From && slices.ContainsFunc(bp.lifecycle.conflictingLeases(b), (*Lease).waking) {
		reviewed.ReviewAt = min(reviewed.ReviewAt, bp.now.Add(time.Minute)) // a waking task is evicted once it runs
	}
	reviewed.ReviewAt = min(reviewed.ReviewAt, b.To)
	bp.emit(reviewed)
	if bp.now >= b.From {
		bp.evictConflictingTasks(b)
	}
	bp.pools.requestPass(bp.pools.byName[b.Pool])
}

func (bp *bookingPolicy) warnConflictingTasks(b *booking.Entry) {
	for _, l := range bp.lifecycle.conflictingLeases(b) {
		bp.emit(Warned{l.Task, b.From, work.Preempted.Reasonf("%s booked by %s from that time", gpusAre(b.GPUs), b.Tenant), true /* ForBooking */})
	}
}

// evictConflictingTasks evicts other tenants' tasks from the booked GPUs. It skips tasks that are being suspended,
// since they release their GPUs anyway, and tasks that are resuming, since they would lose their work.
func (bp *bookingPolicy) evictConflictingTasks(b *booking.Entry) {
	for _, l := range bp.lifecycle.conflictingLeases(b) {
		if l.task.IsParked() || l.phase() == PhaseSuspending {
			continue
		}
		action := work.MovePreempt
		// Parking (suspending) loses no work, so prefer it unless the last attempt to park, wake or resize the task
		// failed.
		if l.task.idleAction() == work.IdlePark && l.task.FailedMoves == 0 && bp.parkable(l.task) {
			action = work.MovePark
		}
		bp.lifecycle.evict(l, action, work.Preempted.Reasonf("%s booked by %s until %s", gpusAre(b.GPUs), b.Tenant, b.To.Text()))
	}
}

// gpusAre returns a list of GPUs followed by "is" or "are", to start a message.
func gpusAre(gpus []int) string {
	if len(gpus) == 1 {
		return work.GPUList(gpus) + " is"
	}
	return work.GPUList(gpus) + " are"
}
