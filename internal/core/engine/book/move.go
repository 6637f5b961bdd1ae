package book

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A booking leaves a GPU that goes out of service, for one that a new booking could get. Until there is one it keeps that
// GPU, which may return, and shows it as unusable.

// LeaveUnusableGPUs moves the bookings that need it, and reports whether any changed.
func (bp *Policy) LeaveUnusableGPUs() (changed bool) {
	for _, b := range bp.bookings.All() {
		if b.All { // It has nowhere to move, and its GPUs are meant to go out of service.
			continue
		}
		unusable := bp.unusableGPUs(b, b.GPUs)
		mayMoveNow := len(unusable) > 0 && bp.pools.ByName[b.Pool].Scheduled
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
			bp.release(b, state.Booked{Booking: moved})
			changed = true
		}
	}
	return changed
}

// noteKind records the model of a booking that has moved away from some GPUs.
func (bp *Policy) noteKind(moved *work.Booking, before []int) {
	modelOf := func(gpus []int) string {
		if i := slices.IndexFunc(gpus, func(n int) bool { return n < len(bp.Cluster.GPUs) }); i >= 0 {
			return bp.GPUAt(gpus[i]).Model
		}
		return ""
	}
	if from, to := cmp.Or(moved.Kind, modelOf(before)), modelOf(moved.GPUs); from != to && from != "" {
		moved.MoveToKind(from, to)
	}
	moved.Kind = bp.KindToShow(moved)
}

// unusableGPUs lists those of gpus that are gone or out of service. A cordon lets tasks run on, so a GPU that a booking's
// tenant is using still serves it.
func (bp *Policy) unusableGPUs(b *calendar.Entry, gpus []int) (out []int) {
	for _, n := range gpus {
		isGone := n >= len(bp.Cluster.GPUs) || bp.GPUAt(n).Removed() || bp.HostAt(bp.GPUAt(n).Host).Pool != b.Pool
		if isGone || !bp.InService(bp.GPUAt(n)) && !bp.isInUse(b, n) {
			out = append(out, n)
		}
	}
	return out
}

func (bp *Policy) isInUse(b *calendar.Entry, gpu int) bool {
	return bp.Now >= b.From && slices.ContainsFunc(bp.LeasesOnGPU(gpu), func(l *state.Lease) bool { return l.Tenant() == b.Tenant && !l.Closing })
}

// replacementFor returns the GPUs that a booking should have. They are its present ones if it can get no better.
func (bp *Policy) replacementFor(b *calendar.Entry, unusable []int) []int {
	rest := b.Booking
	rest.From = max(b.From, bp.Now)
	rest.GPUs = slices.DeleteFunc(slices.Clone(b.GPUs), func(g int) bool { return slices.Contains(unusable, g) })
	spareReserved := !b.ByOperator && bp.beginsWithinADay(&rest)

	// A task's GPUs must be on one host. So a booking that is not in use would rather move as a whole than spread, and it
	// spreads only in its notice period, when a GPU has little time left to return.
	hosts := max(bp.countHosts(bp.bookings.GPUs(b)), 1)
	maySpread := b.From.Add(-calendar.Notice) <= bp.Now && bp.Now < b.From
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
	reserve := int(bp.pools.ByName[b.Pool].LatencyReserveGPUs * 1000)
	if len(gpus) == len(rest.GPUs) || bp.guarantees.UsageWithout(b).WhyCannotAdd(b.Tenant, bp.guarantees.WholeParts(gpus), reserve) != "" {
		return b.GPUs
	}
	return slices.Sorted(slices.Values(append(gpus, unusable[:len(b.GPUs)-len(gpus)]...)))
}

// completed returns a booking's GPUs with more of the same model, up to n in all. It prefers the hosts that it is on.
func (bp *Policy) completed(b *work.Booking, n int, spareReserved bool) []int {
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
			isNear := anyHost || slices.ContainsFunc(b.GPUs, func(own int) bool { return bp.GPUAt(own).Host == bp.GPUAt(g).Host })
			return isNear && bp.GPUAt(g).Model == bp.GPUAt(like[0]).Model && !slices.Contains(gpus, g) && mayHave(g)
		})...)
	}
	return gpus
}
