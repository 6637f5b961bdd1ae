package filter

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Obstacle is a kind of thing that keeps a task queued. It is finer than a reason code, which is part of the API.
type Obstacle string

// These are the obstacles.
const (
	ByNothing      Obstacle = "nothing" // it waits for the next scheduling pass
	ByGate         Obstacle = "gate"    // a hold, a start time or a dependency
	ByLimit        Obstacle = "limit"   // a rule that holds however many GPUs are free
	ByBooking      Obstacle = "booking"
	ByParkedTask   Obstacle = "parked task"
	ByReservation  Obstacle = "reservation"
	ByFloor        Obstacle = "floor"
	ByMinRuntime   Obstacle = "minimum run time"
	ByHardware     Obstacle = "hardware" // too little of it is in service
	ByPods         Obstacle = "pods"     // a disruption budget, or a long grace period
	ByRunningTasks Obstacle = "running tasks"
)

// BorrowersProtectedUntil is when a task within its guaranteed quota may preempt all the borrowers in its way. It is 0 if
// it does not wait for that. grace is how long they then take to leave.
func (pl *Placer) BorrowersProtectedUntil(t *state.Task) (until work.Time, grace time.Duration) {
	if own := t.Reservation(); own != nil && own.Preempts() || !pl.Pools.WithinGuarantee(t) {
		return 0, 0
	}
	defer pl.LiftReservations(t.Pool)()
	defer pl.HideForbidden(t)()
	plan, ok := pl.FitWithout(t, func(l *state.Lease) bool { return pl.BorrowsGuaranteeOf(t, l) })
	if !ok {
		return 0, 0
	}
	for _, id := range TasksOf(plan.Victims) {
		if v := pl.Tasks[id]; v.IsRunning() {
			until = max(until, t.MayPreemptAt(v))
			grace = max(grace, pl.Grace(v))
		}
	}
	return until, grace
}

// BorrowsGuaranteeOf reports whether t, within its guaranteed quota, may preempt a lease after its minimum run time.
func (pl *Placer) BorrowsGuaranteeOf(t *state.Task, l *state.Lease) bool {
	return !pl.PDBProtected[l.Task] && pl.isBorrowerFor(t, l)
}

// BlocksWithoutEnd reports whether a parked task's claim keeps a job waiting, and will not end by itself.
func (pl *Placer) BlocksWithoutEnd(parked *state.Task) bool {
	return parked.CurrentLease.Claim.BlocksJob && !parked.WakeRequested && pl.ClaimEnd(parked) == 0
}

// TruncateToMinute rounds down, since an estimate to the second would be false precision.
func TruncateToMinute(at work.Time) work.Time { return at - at%work.Time(time.Minute) }

// TasksOf lists the tasks of the victims.
func TasksOf(victims []recall.Victim) []work.TaskID {
	out := make([]work.TaskID, len(victims))
	for i, o := range victims {
		out[i] = o.Task
	}
	return out
}
