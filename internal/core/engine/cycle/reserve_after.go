package cycle

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// With work.Pool.ReserveAfter, the reservation of a first task that needs several GPUs is "open" at first: a batch job may
// backfill it if its tenant has used no more than that task's. The reservation exists all the same. It keeps the task
// first, and it keeps out notebooks, servers and bookings, because the task would lose its reservation behind one of those.

// openUntil is until when t's reservation of parts is open. It is 0 if it is not open.
func (rs *Reserver) openUntil(t *state.Task, parts []work.Part) work.Time {
	until := rs.pools.DelayEnd(t)
	if until == 0 || len(state.GPUsOf(parts)) == 0 {
		return until
	}
	if rs.isDueWithinDelay(t, parts) || rs.taskThatCloses(t, parts) != nil {
		return 0
	}
	return until
}

// isDueWithinDelay reports whether t is expected to get parts within the delay anyway.
func (rs *Reserver) isDueWithinDelay(t *state.Task, parts []work.Part) bool {
	return rs.backfill.ReadyAt(t, parts, rs.backfill.ExpectedEnd) <= rs.Now.Add(t.Pool.ReserveAfter)
}

// taskThatCloses returns a queued task for whose sake t's reservation of parts is not open, or nil. One such is a notebook,
// which could not pass. A wide task behind t waits for the delay too, so another is one that was interrupted, or has long
// been displaced. Otherwise each newcomer's delay could starve that task.
func (rs *Reserver) taskThatCloses(t *state.Task, parts []work.Part) *state.Task {
	model := rs.Cluster.ModelOf(state.GPUsOf(parts)[0])
	for _, other := range rs.pools.SubQueueHeads(t.Pool) {
		isOverdue := other.FirstSince != 0 && rs.Now.Sub(other.FirstSince) >= max(queue.MaxWaitForShare, t.Pool.ReserveAfter)
		couldStarve := (isOverdue || other.WasInterrupted()) && rs.MinMilli(other) > 1000
		if !couldStarve && rs.RunsToCompletion(other) || !rs.MayBeFirst(other) {
			continue
		}
		if slices.Contains(rs.Cluster.CandidateModels(t.Pool.Name, other.Request()), model) &&
			rs.placer.WhyOverLimit(other).Code == "" && rs.Cluster.Feasible(t.Pool.Name, other.Request(), true /* onlyUsable */) {
			return other
		}
	}
	return nil
}

// OnlyReasonToKeep returns the queued task without which a reservation would be open, or nil. It changes nothing.
func (rs *Reserver) OnlyReasonToKeep(r *state.Reservation) *state.Task {
	t := rs.Tasks[r.Task]
	if r.Preempts() || r.IsOpen(rs.Now) || rs.pools.DelayEnd(t) == 0 || len(state.GPUsOf(r.Parts)) == 0 || rs.isDueWithinDelay(t, r.Parts) {
		return nil
	}
	return rs.taskThatCloses(t, r.Parts)
}
