package engine

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A booking leaves a GPU that goes out of service, for one that a new booking could get. Until there is one it keeps that
// GPU, which may return, and shows it as unusable.

// leaveUnusableGPUs moves the bookings that need it, and reports whether any changed.
func (bp *bookingPolicy) leaveUnusableGPUs() (changed bool) {
	for _, b := range bp.bookings.All() {
		if b.All { // It has nowhere to move, and its GPUs are meant to go out of service.
			continue
		}
		unusable := bp.unusableGPUs(b, b.GPUs)
		mayMoveNow := len(unusable) > 0 && bp.pools.byName[b.Pool].scheduled
		if !mayMoveNow && slices.Equal(unusable, b.UnusableGPUs) {
			continue
		}
		moved := b.Booking
		if len(unusable) > 0 {
			moved.GPUs = bp.replacementFor(b, unusable)
		}
		if !slices.Equal(moved.GPUs, b.GPUs) {
			bp.noteKind(&moved, b.GPUs)
		}
		moved.UnusableGPUs = bp.unusableGPUs(b, moved.GPUs)
		moved.OpenGPUs = slices.DeleteFunc(slices.Clone(b.OpenGPUs), func(g int) bool { return !slices.Contains(moved.GPUs, g) })
		if !slices.Equal(moved.GPUs, b.GPUs) || !slices.Equal(moved.UnusableGPUs, b.UnusableGPUs) {
			bp.release(b, Booked{Booking: moved})
			changed = true
		}
	}
	return changed
}

// noteKind records the model of a booking that has moved away from some GPUs.
func (bp *bookingPolicy) noteKind(moved *work.Booking, before []int) {
	modelOf := func(gpus []int) string {
		if i := slices.IndexFunc(gpus, func(n int) bool { return n < len(bp.cluster.GPUs) }); i >= 0 {
			return bp.gpuAt(gpus[i]).Model
		}
		return ""
	}
	if from, to := cmp.Or(moved.Kind, modelOf(before)), modelOf(moved.GPUs); from != to && from != "" {
		moved.MoveToKind(from, to)
	}
	moved.Kind = bp.kindToShow(moved)
}

// unusableGPUs lists those of gpus that are gone or out of service. A cordon lets tasks run on, so a GPU that a booking's
// tenant is using still serves it.
func (bp *bookingPolicy) unusableGPUs(b *booking.Entry, gpus []int) (out []int) {
	for _, n := range gpus {
		isGone := n >= len(bp.cluster.GPUs) || bp.gpuAt(n).Removed() || bp.hostAt(bp.gpuAt(n).Host).Pool != b.Pool
		if isGone || !bp.inService(bp.gpuAt(n)) && !bp.isInUse(b, n) {
			out = append(out, n)
		}
	}
	return out
}

func (bp *bookingPolicy) isInUse(b *booking.Entry, gpu int) bool {
	return bp.now >= b.From && slices.ContainsFunc(bp.leasesOnGPU(gpu), func(l *Lease) bool { return l.tenant() == b.Tenant && !l.Closing })
}

// replacementFor returns the GPUs that a booking should have. They are its present ones if it can get no better.
func (bp *bookingPolicy) replacementFor(b *booking.Entry, unusable []int) []int {
	rest := b.Booking
	rest.From = max(b.From, bp.now)
	rest.GPUs = slices.DeleteFunc(slices.Clone(b.GPUs), func(g int) bool { return slices.Contains(unusable, g) })
	spareReserved := !b.ByOperator && bp.beginsWithinADay(&rest)

	// A task's GPUs must be on one host. So a booking that is not in use would rather move as a whole than spread, and it
	// spreads only in its notice period, when a GPU has little time left to return.
	hosts := max(bp.countHosts(bp.bookings.GPUs(b)), 1)
	maySpread := b.From.Add(-booking.Notice) <= bp.now && bp.now < b.From
	gpus := bp.completed(&rest, len(b.GPUs), spareReserved)
	isInUse := slices.ContainsFunc(rest.GPUs, func(g int) bool { return bp.isInUse(b, g) })
	if !isInUse && (len(gpus) < len(b.GPUs) || bp.countHosts(gpus) > hosts) {
		anew := bp.chooseGPUs(&rest, len(b.GPUs), spareReserved)
		if len(anew) == len(b.GPUs) && (len(gpus) < len(anew) || bp.countHosts(anew) < bp.countHosts(gpus)) {
			gpus = anew
		}
	}
	if bp.countHosts(gpus) > hosts && !maySpread {
		return b.GPUs
	}
	reserve := int(bp.pools.byName[b.Pool].LatencyReserveGPUs * 1000)
	if len(gpus) == len(rest.GPUs) || bp.guarantees.usageWithout(b).WhyCannotAdd(b.Tenant, bp.guarantees.wholeParts(gpus), reserve) != "" {
		return b.GPUs
	}
	return slices.Sorted(slices.Values(append(gpus, unusable[:len(b.GPUs)-len(gpus)]...)))
}

// completed returns a booking's GPUs with more of the same model, up to n in all. It prefers the hosts that it is on.
func (bp *bookingPolicy) completed(b *work.Booking, n int, spareReserved bool) []int {
	gpus := slices.Clone(b.GPUs)
	like := bp.bookings.GPUs(bp.bookings.Get(b.ID))
	if len(gpus) > 0 {
		like = b.GPUs
	}
	if len(like) == 0 {
		return nil
	}
	mayHave := bp.bookableBy(b, n, spareReserved)
	for _, anyHost := range []bool{false, true} {
		gpus = append(gpus, bp.chooseAmong(b, n-len(gpus), func(g int) bool {
			isNear := anyHost || slices.ContainsFunc(b.GPUs, func(own int) bool { return bp.gpuAt(own).Host == bp.gpuAt(g).Host })
			return isNear && bp.gpuAt(g).Model == bp.gpuAt(like[0]).Model && !slices.Contains(gpus, g) && mayHave(g)
		})...)
	}
	return gpus
}
