package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// optionsToStart names the time limit and the consent with either of which a queued task would start now, or returns "".
// Each is tried on a copy of the task, by the scheduler's own tests.
func (ex *explainer) optionsToStart(t *Task) string {
	if !t.inQueue || t.IsModelWorker() || ex.placer.whyBlocked(t).Code != "" || ex.wouldStart(t) {
		return ""
	}
	with := func(change func(*work.Spec)) *Task {
		trial := *t
		trial.Spec = new(*t.Spec)
		change(trial.Spec)
		return &trial
	}
	var options []string
	for _, limit := range ex.limitsToTry(t) {
		if ex.wouldStart(with(func(s *work.Spec) { s.MaxRuntime = limit })) {
			options = append(options, "--time "+work.FormatDuration(limit)+" or less")
			break
		}
	}
	agreeing := with(func(s *work.Spec) {
		s.Requeue = new(true)
		s.Revocable = s.IsExternalLease()
	})
	if !t.Spec.ReadsClientInput() && (ex.wouldStart(agreeing) || ex.wouldParkOthers(agreeing) && !t.mayBorrowParked()) {
		options = append(options, t.requeueOption())
	}
	return strings.Join(options, ", or with ")
}

// requeueOption is how the user of a task like this one agrees to be requeued.
func (t *Task) requeueOption() string {
	switch {
	case t.Spec.IsExternalLease():
		return "--gives-back"
	case t.Spec.AdoptedWorkload != "":
		return "the annotation " + work.RequeueAnnotation + `: "true"`
	}
	return "--requeue"
}

// limitsToTry lists the time limits with which t would end before a reservation or a booking is due, longest first.
// Leases and other controllers' pods cannot be given one.
func (ex *explainer) limitsToTry(t *Task) (limits []time.Duration) {
	if t.Spec.IsExternalLease() || t.Spec.AdoptedWorkload != "" {
		return nil
	}
	add := func(due work.Time) {
		limit := due.Sub(ex.now) - ex.grace(t)
		if limit != assumedTimeLeft { // Any other end is fixed, so leave the user a minute to act.
			limit = (limit - time.Minute).Truncate(time.Minute)
		}
		if limit > 0 {
			limits = append(limits, limit+t.LimitUsed(ex.now).Truncate(time.Minute))
		}
	}
	for _, r := range t.pool.backfillReservations() {
		if r.Task != t.ID && ex.backfill.hasRoom(r) {
			add(ex.backfill.windowOf(r).byLimits)
		}
	}
	for _, b := range ex.bookings.All() {
		if b.Pool == t.pool.Name && b.Tenant != t.Tenant() {
			add(b.From)
		}
	}
	slices.Sort(limits)
	slices.Reverse(limits)
	return limits
}

// wouldStart reports whether t fits on the free GPUs that it may use, counting its own reservation and any one other
// that it may backfill.
func (ex *explainer) wouldStart(t *Task) bool {
	defer ex.suspendOwnReservation(t)()
	fits := func() bool {
		parts, _ := ex.placer.choose(t, ex.placer.query(t))
		return parts != nil
	}
	return fits() || slices.ContainsFunc(t.pool.backfillReservations(), func(r *Reservation) bool {
		if !r.inForce || !ex.backfill.hasRoom(r) || !ex.backfill.mayBackfill(t, ex.backfill.windowOf(r)) {
			return false
		}
		defer ex.reinstateReservations(t.pool, ex.suspendReservations([]*Reservation{r}))
		return fits()
	})
}

// wouldParkOthers reports whether t would fit if idle tasks were parked for it.
func (ex *explainer) wouldParkOthers(t *Task) bool {
	if len(t.pool.idle) == 0 || !t.mayBorrowParked() || ex.blockedByLatencyReserve(t) {
		return false
	}
	defer ex.suspendOwnReservation(t)()
	defer ex.placer.hideForbidden(t)()
	plan, ok := ex.placer.fitWithout(t, func(l *Lease) bool { return l.task.IsIdle() && ex.mayPark(l.task) })
	return ok && slices.ContainsFunc(tasksOf(plan.Victims), func(id work.TaskID) bool { return ex.tasks[id].IsIdle() })
}
