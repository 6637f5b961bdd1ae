package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A team's limits hold for each member, except on the GPUs that the member has booked. Otherwise team mates could fill the
// limit, and leave the owner waiting beside an empty booking. Bookings are granted only within the team's limit.

// whyOverTeamQuota says which quota of its team stops t, if any.
func (pl *Placer) whyOverTeamQuota(t *state.Task) work.Reason {
	team := pl.Quota.LimitedTeamOf(t.Tenant())
	if team == "" {
		return work.Reason{}
	}
	reason := pl.whyOverQuota(team, t)
	if reason.Code != "" && len(pl.ownBookedGPUs(t)) > 0 && pl.isOnOwnBooking(t, pl.Find(t, pl.Query(t))) {
		return work.Reason{}
	}
	return reason
}

// overTeamLimitGPUs lists the GPUs that its team's limits keep from a queued task. Without a booking, most of those limits
// block the task as a whole instead.
func (pl *Placer) overTeamLimitGPUs(t *state.Task) []int {
	team := pl.Quota.LimitedTeamOf(t.Tenant())
	if team == "" {
		return nil
	}
	forbidden, booked := pl.overcharge(team, t).ForbiddenGPUs(), pl.ownBookedGPUs(t)
	if len(booked) == 0 {
		return forbidden
	}

	need := pl.DemandOf(t)
	isFull := pl.whyNoneLeft(team, t, need).Code != "" || pl.whyStrandsGPUs(team, t, need).Code != ""
	isExhausted := make([]bool, len(pl.Cluster.Models()))
	for n, m := range pl.Cluster.Models() {
		isExhausted[n] = isFull || pl.whyOverModelLimit(team, t, m.Model.Key, need.Milli).Code != ""
	}
	for _, g := range pl.Cluster.GPUs {
		if !g.Removed() && isExhausted[pl.Cluster.ModelOf(g.Number)] {
			forbidden = append(forbidden, g.Number)
		}
	}
	return slices.DeleteFunc(forbidden, func(g int) bool { return slices.Contains(booked, g) })
}

// ownBookedGPUs lists the GPUs that are kept for t's tenant now, if t needs any.
func (pl *Placer) ownBookedGPUs(t *state.Task) (gpus []int) {
	for _, b := range pl.Bookings.All() {
		if b.Tenant == t.Tenant() && !b.All && b.From <= pl.Now && pl.Now < b.To && !t.Spec.Request.NeedsNoGPU() {
			gpus = append(gpus, pl.Bookings.KeptGPUs(b)...)
		}
	}
	return gpus
}

// isOnOwnBooking reports whether parts have GPUs, and only such as t's tenant has booked.
func (pl *Placer) isOnOwnBooking(t *state.Task, parts []work.Part) bool {
	booked := pl.ownBookedGPUs(t)
	return len(booked) > 0 && len(state.GPUsOf(parts)) > 0 && !state.AnyGPU(parts, func(g int) bool { return !slices.Contains(booked, g) })
}
