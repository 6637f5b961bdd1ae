package cycle

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// placeWithLowerLimit starts a task that has a minimum time limit, with the longest limit that lets it. backfilling is nil, or
// a suspended reservation whose window is w.
func (sc *Scheduler) placeWithLowerLimit(t *state.Task, backfilling *state.Reservation, w filter.Window) bool {
	if !t.MayLowerLimit() || !sc.fitsWithShortestLimit(t) {
		return false
	}
	return slices.ContainsFunc(sc.lowerLimits(t, w), func(limit time.Duration) bool {
		defer state.TryLimit(t, limit)()
		if backfilling == nil {
			return sc.tryPlace(t, nil, state.Backfill{}) == placed
		}
		terms, _ := sc.backfill.TermsFor(t, w)
		return sc.backfill.MayBackfill(t, w) && sc.tryPlace(t, backfilling, terms) == placed
	})
}

// mayBackfillWithLowerLimit reports whether a task accepts a limit that would let it use a window.
func (sc *Scheduler) mayBackfillWithLowerLimit(t *state.Task, w filter.Window) bool {
	if !t.MayLowerLimit() {
		return false
	}
	defer state.TryShortestLimit(t)()
	return sc.backfill.MayBackfill(t, w)
}

// fitsWithShortestLimit spares a task that cannot start a search for each booking.
func (sc *Scheduler) fitsWithShortestLimit(t *state.Task) bool {
	defer state.TryShortestLimit(t)()
	parts, _ := sc.placer.Choose(t, sc.placer.Query(t))
	return parts != nil
}

// lowerLimits lists the limits that t accepts and with which it would end just before a booking or the end of a window,
// longest first. They are whole minutes, unless that is less than its minimum.
func (sc *Scheduler) lowerLimits(t *state.Task, w filter.Window) (limits []time.Duration) {
	add := func(due work.Time) {
		left := due.Sub(sc.Now) - sc.Grace(t)
		limit := t.LimitAllowing(max(left.Truncate(time.Minute), t.Spec.MinRuntime))
		if left >= t.Spec.MinRuntime && state.LongerLimit(t.RunTimeLimit(), limit) {
			limits = append(limits, limit)
		}
	}
	if w.First != nil {
		add(w.ByLimits)
	}
	for _, b := range sc.placer.Bookings.All() {
		if b.Pool == t.Pool.Name && b.Tenant != t.Tenant() {
			add(b.From)
		}
	}
	slices.Sort(limits)
	slices.Reverse(limits)
	return slices.Compact(limits)
}
