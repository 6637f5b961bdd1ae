package cycle

import (
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A team's limit is kept for a wide task (filter/team_wide.go). This file gives that task its turn, and finds the moments
// at which the keeping ends although no GPU becomes free.

// attemptWideTasksAhead tries the tasks that t would otherwise pass. It skips those that this walk has tried before, and stops
// if the pass must begin again.
func (sc *Scheduler) attemptWideTasksAhead(t *state.Task, tried map[work.TaskID]bool) {
	if sc.pools.Quota.KeepingTeamOf(t.Tenant()) == "" || !sc.placer.MayPassWideTasks(t) {
		return
	}
	restarts := t.Pool.PassRestarts
	for _, wide := range sc.placer.WideTasksAhead(t) {
		if !tried[wide.ID] && t.Pool.PassRestarts == restarts {
			tried[wide.ID] = true
			if sc.attempt(wide) == placed {
				sc.pools.RestartPass(t.Pool) // The walk cannot go on without a task that it has not visited.
			}
		}
	}
}

// mayUnblockTeam reports whether a task that has just started may have kept its team's limit from narrower ones.
func (sc *Scheduler) mayUnblockTeam(t *state.Task) bool {
	return sc.pools.Quota.KeepingTeamOf(t.Tenant()) != "" && t.Request().GPUs > 0 && t.Pool.Shares.PartyWaits(t.Tenant())
}

// planKeptLimitReview follows a scheduling cycle in which a team's quota was kept. It sets a timer for when the next running
// task begins to count as endless. Tasks that start later do so later, so one timer at a time is enough.
func (sc *Scheduler) planKeptLimitReview() {
	if sc.NextKeptLimitReview > sc.Now {
		return
	}
	next := state.Never
	for _, l := range sc.placer.Leases.ByKey { // map order is irrelevant: a minimum
		if at := sc.EndlessFrom(l); at > sc.Now {
			next = min(next, at)
		}
	}
	if next < state.Never {
		sc.Timers.Add(next, timer.KeptLimitReview, work.Owner{})
		sc.NextKeptLimitReview = next
	}
}
