package engine

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// With work.Pool.ReserveAfter, the reservation of a first task that needs several GPUs is "open" at first: a batch job may
// backfill it if its tenant has used no more than that task's. The reservation exists all the same. It keeps the task
// first, and it keeps out notebooks, servers and bookings, because the task would lose its reservation behind one of those.

// delayEnd is when GPUs begin to be kept for a task that is first now. It is 0 if they are kept at once.
func (ps *poolStore) delayEnd(t *Task) work.Time {
	at := cmp.Or(t.FirstSince, ps.now).Add(t.pool.ReserveAfter)
	if at <= ps.now || ps.minMilli(t) <= 1000 || !ps.runsToCompletion(t) ||
		t.wasInterrupted() || t.IsModelWorker() || t.hasRestrictedPriority() || ps.withinGuarantee(t) {
		return 0
	}
	return at
}

func (t *Task) wasInterrupted() bool { return t.DrainedAttempts > 0 || t.InterruptedAttempts > 0 }

// openUntil is until when t's reservation of parts is open. It is 0 if it is not open.
func (rs *reserver) openUntil(t *Task, parts []work.Part) work.Time {
	until := rs.pools.delayEnd(t)
	if until == 0 || len(gpusOf(parts)) == 0 {
		return until
	}
	if rs.isDueWithinDelay(t, parts) || rs.taskThatCloses(t, parts) != nil {
		return 0
	}
	return until
}

// isDueWithinDelay reports whether t is expected to get parts within the delay anyway.
func (rs *reserver) isDueWithinDelay(t *Task, parts []work.Part) bool {
	return rs.backfill.readyAt(t, parts, rs.backfill.expectedEnd) <= rs.now.Add(t.pool.ReserveAfter)
}

// taskThatCloses returns a queued task for whose sake t's reservation of parts is not open, or nil. One such is a notebook,
// which could not pass. A wide task behind t waits for the delay too, so another is one that was interrupted, or has long
// been displaced. Otherwise each newcomer's delay could starve that task.
func (rs *reserver) taskThatCloses(t *Task, parts []work.Part) *Task {
	model := rs.cluster.ModelOf(gpusOf(parts)[0])
	for _, other := range rs.pools.subQueueHeads(t.pool) {
		isOverdue := other.FirstSince != 0 && rs.now.Sub(other.FirstSince) >= max(queue.MaxWaitForShare, t.pool.ReserveAfter)
		couldStarve := (isOverdue || other.wasInterrupted()) && rs.minMilli(other) > 1000
		if !couldStarve && rs.runsToCompletion(other) || !rs.mayBeFirst(other) {
			continue
		}
		if slices.Contains(rs.cluster.CandidateModels(t.pool.Name, other.request()), model) &&
			rs.placer.whyOverLimit(other).Code == "" && rs.cluster.Feasible(t.pool.Name, other.request(), true /* onlyUsable */) {
			return other
		}
	}
	return nil
}

// onlyReasonToKeep returns the queued task without which a reservation would be open, or nil. It changes nothing.
func (rs *reserver) onlyReasonToKeep(r *Reservation) *Task {
	t := rs.tasks[r.Task]
	if r.preempts() || r.IsOpen(rs.now) || rs.pools.delayEnd(t) == 0 || len(gpusOf(r.Parts)) == 0 || rs.isDueWithinDelay(t, r.Parts) {
		return nil
	}
	return rs.taskThatCloses(t, r.Parts)
}

// IsOpen reports whether batch jobs may still use the reservation's GPUs, as passesOpen says.
func (r *Reservation) IsOpen(now work.Time) bool { return now < r.OpenUntil }

// passesOpen reports whether a task may use a window's GPUs merely because they are not kept yet.
func (bf *backfill) passesOpen(t *Task, w window) bool {
	return bf.now < w.openUntil && bf.mayPass(t, w.first)
}

// mayPass reports whether t may use the GPUs of first's reservation while that is open.
func (en *env) mayPass(t, first *Task) bool {
	shares := first.pool.shares
	hasUsedMore := shares.UsedPerWeight(en.now, t.Tenant()) > shares.UsedPerWeight(en.now, first.Tenant())
	return t != first && en.runsToCompletion(t) && !hasUsedMore
}

// isOpenToAll reports whether the batch jobs of every tenant may use a reservation's GPUs.
func (en *env) isOpenToAll(r *Reservation) bool {
	first := en.tasks[r.Task]
	return en.staysOpen(r) && first.pool.shares.HasUsedMost(en.now, first.Tenant())
}

// staysOpen is IsOpen for views. A reservation whose task has become due within the delay is closed only by the next
// pass, but any new job would cause one.
func (en *env) staysOpen(r *Reservation) bool {
	isDue := r.At != 0 && r.At <= en.now.Add(en.tasks[r.Task].pool.ReserveAfter)
	return r.IsOpen(en.now) && !isDue
}

// mayBePassed reports whether jobs that are submitted later can delay a queued task, although it is first by then. Its
// start is otherwise due at the given time, or 0 if that is unknown. No delay applies to a task that is due within it.
func (es *estimator) mayBePassed(t *Task, due work.Time) bool {
	isOpen := t.Reservation() != nil && t.Reservation().IsOpen(es.now)
	isDueSoon := due != 0 && due <= es.now.Add(t.pool.ReserveAfter)
	return es.pools.delayEnd(t) != 0 && (isOpen || !isDueSoon)
}

// liftOpenReservations shows a pool's GPUs as a plain job sees them, until reinstate is called.
func (en *env) liftOpenReservations(plain *Task) (reinstate func()) {
	open := slices.DeleteFunc(slices.Clone(plain.pool.Reservations), func(r *Reservation) bool {
		return !r.inForce || !en.staysOpen(r) || !en.mayPass(plain, en.tasks[r.Task])
	})
	en.suspendReservations(open)
	return func() { en.reinstateReservations(plain.pool, open) }
}

// Describe says what a reservation does for its own task.
func (r *Reservation) Describe(now work.Time) string {
	if r.IsOpen(now) {
		return "GPUs are kept for it from " + r.OpenUntil.Text() + ", and until then only from tenants that have used more than its own"
	}
	return "GPUs are reserved for it as they become free"
}
