package cycle

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A team's limit is kept for a wide task (filter/team_wide.go). This file finds the moments at which that ends, although no
// GPU becomes free.

// mayUnblockTeam reports whether a task that has just started may have kept its team's limit from narrower ones.
func (sc *Scheduler) mayUnblockTeam(t *state.Task) bool {
	return sc.pools.Quota.LimitedTeamOf(t.Tenant()) != "" && t.Request().GPUs > 0 && t.Pool.Shares.PartyWaits(t.Tenant())
}

// PlanKeptLimitReview follows a scheduling cycle. It sets a timer for when the next running task begins to count as endless.
func (sc *Scheduler) PlanKeptLimitReview() {
	hasPassed := slices.ContainsFunc(sc.pools.All, func(p *state.Pool) bool { return p.Scheduled })
	if !hasPassed || !sc.placer.HasWideTasks() {
		return
	}
	next := state.Never
	for _, l := range sc.placer.Leases.ByKey { // map order is irrelevant: a minimum
		if at := sc.EndlessFrom(l); at > sc.Now {
			next = min(next, at)
		}
	}
	if next != sc.NextKeptLimitReview && next < state.Never {
		sc.Timers.Add(next, timer.KeptLimitReview, work.Owner{})
	}
	sc.NextKeptLimitReview = next
}
