package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// DelayEnd is when GPUs begin to be kept for a task that is first now. It is 0 if they are kept at once.
func (ps *PoolStore) DelayEnd(t *Task) work.Time {
	at := cmp.Or(t.FirstSince, ps.Now).Add(t.Pool.ReserveAfter)
	if at <= ps.Now || ps.MinMilli(t) <= 1000 || !ps.RunsToCompletion(t) ||
		t.WasInterrupted() || t.IsModelWorker() || t.HasRestrictedPriority() || ps.WithinGuarantee(t) {
		return 0
	}
	return at
}

// WasInterrupted reports whether a drain or the loss of a host has ended one of its attempts.
func (t *Task) WasInterrupted() bool { return t.DrainedAttempts > 0 || t.InterruptedAttempts > 0 }

// IsOpen reports whether batch jobs may still use the reservation's GPUs, as passesOpen says.
func (r *Reservation) IsOpen(now work.Time) bool { return now < r.OpenUntil }

// MayPass reports whether t may use the GPUs of first's reservation while that is open.
func (en *Env) MayPass(t, first *Task) bool {
	return t != first && en.RunsToCompletion(t) && !first.Pool.Shares.HasUsedMore(en.Now, t.Tenant(), first.Tenant())
}

// IsOpenToAll reports whether the batch jobs of every tenant may use a reservation's GPUs.
func (en *Env) IsOpenToAll(r *Reservation) bool {
	first := en.Tasks[r.Task]
	return en.StaysOpen(r) && first.Pool.Shares.HasUsedMost(en.Now, first.Tenant())
}

// StaysOpen is IsOpen for views. A reservation whose task has become due within the delay is closed only by the next
// pass, but any new job would cause one.
func (en *Env) StaysOpen(r *Reservation) bool {
	isDue := r.At != 0 && r.At <= en.Now.Add(en.Tasks[r.Task].Pool.ReserveAfter)
	return r.IsOpen(en.Now) && !isDue
}

// LiftOpenReservations shows a pool's GPUs as a plain job sees them, until reinstate is called.
func (en *Env) LiftOpenReservations(plain *Task) (reinstate func()) {
	open := slices.DeleteFunc(slices.Clone(plain.Pool.Reservations), func(r *Reservation) bool {
		return !r.InForce || !en.StaysOpen(r) || !en.MayPass(plain, en.Tasks[r.Task])
	})
	en.SuspendReservations(open)
	return func() { en.ReinstateReservations(plain.Pool, open) }
}

// Describe says what a reservation does for its own task.
func (r *Reservation) Describe(now work.Time) string {
	if r.IsOpen(now) {
		return "GPUs are kept for it from " + r.OpenUntil.Text() + ", and until then only from tenants that have used more than its own"
	}
	return "GPUs are reserved for it as they become free"
}

// LiftReservations suspends those of a pool's reservations that are in force, until reinstate is called.
func (en *Env) LiftReservations(p *Pool) (reinstate func()) {
	lifted := en.SuspendReservations(slices.DeleteFunc(slices.Clone(p.Reservations), func(r *Reservation) bool { return !r.InForce }))
	return func() { en.ReinstateReservations(p, lifted) }
}

const (
	// ReviewInterval is how long after it was due a reservation is recomputed.
	ReviewInterval = 5 * time.Minute
	// MaxReviewInterval bounds the time between two reviews, each of which charges its tenant for the empty GPUs.
	MaxReviewInterval = time.Hour
	// MaxReservations bounds a pool's backfill reservations. Pods that each select another node could have thousands.
	MaxReservations = 16
	// MaxSearchedHosts bounds the hosts that the failed searches of one pass look at.
	MaxSearchedHosts = 4096
)
