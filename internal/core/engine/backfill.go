package engine

import (
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// backfill keeps large tasks from starving. The first task in a pool that does not fit gets a
// reservation on the GPUs that will be free soonest. A pool has one such reservation: more leave
// too many GPUs idle.
//
// A reservation is a promise. Only a stronger right takes it away (poolStore.overrides). Other tasks
// may use its GPUs until it starts (predictor.lastBackfillStart), and are preempted if they overstay.
type backfill struct {
	*step
	predictor *predictor
	pools     *poolStore
	placer    *placer

	needsReservation func(*pool, *Task) bool // canStarve
}

const (
	// reviewInterval is how long a reservation lasts at least before it is recomputed.
	reviewInterval = 5 * time.Minute
	// reserveHorizon is how far ahead GPUs are reserved, since they may idle until then. For a task
	// that has waited longer, the horizon is a quarter of its waiting time, up to starvingAfter.
	reserveHorizon = time.Hour
	// starvingAfter is the waiting time after which the horizon is twice the waiting time, and a reservation moves to
	// whichever GPUs become free. That idles many GPUs, but shortens the longest waits.
	starvingAfter = 84 * time.Hour
	// never stands for an unknown time.
	never = work.Time(math.MaxInt64)
)

// reserve makes or renews the reservation for a task that does not fit, if the pool has none that is stronger. The
// caller has suspended the pool's reservation if it is the task's own or the task overrides it.
func (bf *backfill) reserve(p *pool, t *Task) {
	held := p.backfillReservation()
	if held != nil && held.Task != t.ID && !bf.takesOver(t, held) {
		return
	}
	defer bf.placer.hideForbidden(t)()
	mine := held != nil && held.Task == t.ID
	valid := mine && bf.stillValid(held)
	waited := bf.now.Sub(t.Queued)
	if valid && (waited < starvingAfter || bf.now < held.Made.Add(searchInterval)) {
		bf.enforce(held)
		return
	}
	if !mine && (bf.now < p.nextReserveAt || bf.now < t.nextReserveAt) || !bf.needsReservation(p, t) {
		return
	}
	release := bf.hide(bf.latencyGPUs(t))
	parts, at, ok := bf.predictor.earliestFit(t, bf.placer.query(t))
	release()
	if valid {
		at = min(at, held.At)
	}
	horizon := max(reserveHorizon, waited/4)
	if waited >= starvingAfter {
		horizon = 2 * waited
	}
	if !ok || at > bf.now.Add(horizon) || waited < reserveHorizon && bf.anyHolder(t, parts, bf.openEnded) {
		bf.retryLater(t, at.Add(-reserveHorizon))
		return
	}
	if held != nil && !mine {
		bf.emit(Reserved{Task: held.Task})
	}
	guessed := func(l *Lease) bool { return !bf.predictor.timeLeft(l.task).Evident() }
	bf.emit(Reserved{Task: t.ID, At: at, Parts: parts, Guess: bf.anyHolder(t, parts, guessed)})
}

// retryLater sets the timers for the next search, which must not depend on another event: new tasks start without a
// pass. near is when the task's start comes within the horizon.
func (bf *backfill) retryLater(t *Task, near work.Time) {
	t.nextReserveAt = bf.now.Add(reviewInterval)
	if near > bf.now {
		t.nextReserveAt = min(t.nextReserveAt, near.Add(time.Second))
	}
	t.pool.nextReserveAt = min(t.nextReserveAt, bf.now.Add(searchInterval))
	bf.timers.Add(t.nextReserveAt, timer.Preempt, work.Owner{Task: t.ID})
	bf.timers.Add(t.pool.nextReserveAt, timer.Preempt, work.Owner{Task: t.ID})
}

// takesOver reports whether a task that does not fit gets the reservation of another.
func (bf *backfill) takesOver(t *Task, r *Reservation) bool {
	owner := bf.tasks[r.Task]
	return !r.inForce && bf.pools.ranksBefore(t, owner) && !bf.pools.overrides(owner, t)
}

// settle ends the suspension of a reservation after an attempt to start t. The reservation is cancelled if it is t's
// own and was not renewed, or if t has taken some of it.
func (bf *backfill) settle(r *Reservation, t *Task, started bool) {
	if r == nil || r.inForce || bf.tasks[r.Task].reservation() != r {
		return
	}
	if own := t.reservation(); own != nil && r.conflictsWith(own.Parts) || started && r.conflictsWith(t.lease.heldParts()) {
		bf.emit(Reserved{Task: r.Task})
		return
	}
	bf.enforce(r)
}

// canStarve reports whether smaller tasks could keep taking the capacity that a task needs.
func (bf *backfill) canStarve(p *pool, t *Task) bool {
	r := p.requestOf(t)
	return r.GPUs*r.Count() > 1 || r.CPUMilli > 0 || r.MemMiB > 0 || bf.cluster.CanStarve(p.Name, r)
}

// anyHolder reports whether t would wait on these GPUs for the natural end of a lease that matches.
func (bf *backfill) anyHolder(t *Task, parts []work.Part, is func(*Lease) bool) bool {
	matches := func(l *Lease) bool { return !l.Closing && !l.backfills(t) && is(l) }
	return anyGPU(parts, func(g int) bool { return slices.ContainsFunc(bf.leasesOnGPU(g), matches) })
}

// openEnded reports whether a task has no time limit and has outlived all predictions.
func (bf *backfill) openEnded(l *Lease) bool {
	return l.task.maxRun() == 0 && bf.predictor.timeLeft(l.task).Basis == forecast.AsLongAgain
}

// stillValid reports whether a reservation is not due for review and its GPUs are still available to its task.
func (bf *backfill) stillValid(r *Reservation) bool {
	forbidden := bf.placer.forbiddenLentGPUs(bf.tasks[r.Task])
	lost := func(g int) bool {
		return bf.cluster.GPUs[g].Reserved || !bf.cluster.Usable(g) || slices.Contains(forbidden, g)
	}
	return bf.now < r.reviewAt() && !anyGPU(r.Parts, lost)
}

// mayBackfill reports whether a task may start now on capacity that is reserved for another.
func (bf *backfill) mayBackfill(t *Task, r *Reservation) bool {
	return t.State == work.Queued && t.reservation() == nil && bf.now <= bf.predictor.lastBackfillStart(t, r)
}

func (bf *backfill) hasIdleGPUs(r *Reservation) bool {
	return anyGPU(r.Parts, func(g int) bool { return bf.cluster.GPUs[g].Milli < 1000 })
}
