package engine

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// Advice is the remedies that have been tried for a queued task.
type Advice struct {
	task     *Task
	remedies []remedy.Remedy
}

// For words the remedies that a reader of the task may apply.
func (a Advice) For(role work.Role) (clauses []string) {
	for _, r := range a.remedies {
		reader := remedy.Reader{Role: role, Kubernetes: a.task.Spec.AdoptedWorkload != ""}
		if r.Kind == remedy.NoFloor { // It changes the pool, not the task.
			reader.Kubernetes = a.task.pool.RunsPods()
		}
		if text := r.For(reader); text != "" {
			clauses = append(clauses, text)
		}
	}
	return clauses
}

// After appends to a reason the remedies that its reader may apply.
func (a Advice) After(reason work.Reason, role work.Role) work.Reason {
	for _, clause := range a.For(role) {
		reason.Msg += "; " + clause
	}
	return reason
}

// options lists the changes with each of which a queued task would start now at its present size. Each is tried on a copy
// of the task, by the scheduler's own tests. One more ends a wait that would otherwise have no end.
func (ex *explainer) options(t *Task) Advice {
	advice := Advice{task: t}
	lacksPods := t.Spec.AdoptedWorkload != "" && !t.Spec.Hold // gpupool itself holds it, until they are back.
	if t.IsQueued() && t.OnHold && !lacksPods {
		advice.remedies = []remedy.Remedy{{Kind: remedy.Release, Task: t.ID}}
	}
	if !ex.needsAdvice(t) {
		return advice
	}
	if limit := ex.longestLimitToStart(t); limit > 0 {
		advice.remedies = append(advice.remedies, remedy.Remedy{Kind: remedy.TimeLimit, Task: t.ID, Limit: limit})
	}
	if kind, s := withConsent(t); kind != "" && ex.wouldStartInstead(t, s) {
		advice.remedies = append(advice.remedies, remedy.Remedy{Kind: kind, Limit: s.Grace})
	}
	if servers := ex.ownServersInTheWay(t); servers.areAlone {
		advice.remedies = append(advice.remedies, remedy.Remedy{Kind: remedy.StopServers, Name: servers.names()})
	}
	return advice
}

// longestLimitToStart returns the longest of limitsToTry with which t would start now, or 0. There is one for each booking,
// and a shorter one opens no fewer GPUs, so it bisects.
func (ex *explainer) longestLimitToStart(t *Task) time.Duration {
	limits := ex.limitsToTry(t)
	helps := func(i int) bool { return ex.wouldStartWithLimit(t, limits[i]) }
	shortest := len(limits) - 1
	if shortest < 0 || !helps(shortest) {
		return 0
	}
	return limits[sort.Search(shortest, helps)]
}

func (ex *explainer) wouldStartWithLimit(t *Task, limit time.Duration) bool {
	trial := *t
	trial.Spec = new(*t.Spec)
	trial.Spec.MaxRuntime = limit
	return ex.wouldStart(&trial)
}

// needsAdvice reports whether a task waits for something that its user's choices can change.
func (ex *explainer) needsAdvice(t *Task) bool {
	own := t.Reservation()
	isAboutToStart := own != nil && own.preempts() || ex.now < ex.backoffUntil(t) || ex.awaitsOldSlices(t)
	return t.IsQueued() && t.inQueue && !t.IsModelWorker() && !isAboutToStart && !ex.wouldStart(t)
}

// withConsent returns the next step by which a task's user can agree to preemption, and the spec with that step taken.
// The kind is empty if there is none.
func withConsent(t *Task) (remedy.Kind, work.Spec) {
	s := *t.Spec
	switch {
	case t.agreedToRequeue():
	case s.IsExternalLease():
		s.Revocable = true
		s.Grace = cmp.Or(s.Grace, time.Minute) // The default is its whole TTL, which may be more than a borrower gets.
		return remedy.GiveBack, s
	case s.NoPreempt:
		s.NoPreempt = false
		return remedy.Preemptible, s
	case !s.ReadsClientInput():
		s.Requeue = new(true)
		return remedy.Requeue, s
	}
	return "", s
}

// wouldStartInstead reports whether s would start now if t were cancelled and s submitted. The new task has nothing of
// what t has earned by waiting.
func (ex *explainer) wouldStartInstead(t *Task, s work.Spec) bool {
	fresh := &Task{
		ID:         ex.taskStore.lastID + 1,
		Spec:       &s,
		State:      work.Queued,
		Prediction: ex.backfill.predictor.forecast.Predict(forecastJob(&s, t.Prediction.Command)),
		Array:      t.Array,
		OnEndOf:    t.OnEndOf,
		pool:       ex.pools.byName[s.Pool],
		queueState: queueState{QueuedAt: ex.now},
	}
	return ex.startsInPlaceOf(t, fresh) && ex.rules.admits(&s) && !slices.ContainsFunc(fresh.pool.backfillReservations(), ex.isAboutToMove)
}

func (ex *explainer) startsInPlaceOf(t, fresh *Task) bool {
	defer ex.suspendOwnReservation(t)()
	defer ex.hideFromPlacement(ex.lostWithTurn(t))()
	switch {
	case ex.placer.whyBlocked(fresh).Code != "":
		return false
	case ex.fitsNow(fresh), !ex.mayGetReservation(fresh) && ex.wouldBackfill(fresh):
		return true
	}
	return !t.mayBorrowParked() && ex.wouldParkOthers(fresh)
}

// isAboutToMove reports whether a reservation gets other GPUs in the next pass. Cancelling a task causes one, so the GPUs
// that are free now may not be afterwards.
func (ex *explainer) isAboutToMove(r *Reservation) bool {
	owner := ex.tasks[r.Task]
	turns := owner.pool.backfillReservations()
	own := slices.Index(turns, r)
	defer ex.reinstateReservations(owner.pool, ex.suspendReservations(turns[own:]))
	return !slices.Equal(gpusOf(ex.rules.chooseParts(owner, turns[:own])), gpusOf(r.Parts))
}

// mayGetReservation reports whether a new task could get a reservation beside those in force. It would then not backfill.
func (ex *explainer) mayGetReservation(t *Task) bool {
	firm := slices.DeleteFunc(t.pool.backfillReservations(), func(r *Reservation) bool { return !r.inForce })
	if len(firm) > 1 { // It may take one of them over, and then cannot backfill the others.
		firm = slices.DeleteFunc(firm, func(r *Reservation) bool { return !ex.hasWaitingGPU(r) || ex.pools.hasRightOver(t, ex.tasks[r.Task]) })
	}
	return !t.request().NeedsNoGPU() && !ex.rules.allClaimed(t, firm)
}

// lostWithTurn lists the GPUs that other queued tasks could take or reserve if t gave up its suspended reservation.
func (ex *explainer) lostWithTurn(t *Task) (gpus []int) {
	if t.Reservation() == nil {
		return nil
	}
	var rivals []*Task
	for subQueue := range t.pool.queue.AllSubQueues() { // map order is irrelevant: the result is a set
		if rival := ex.tasks[subQueue.First().ID]; rival != t || subQueue.Len() > 1 {
			rivals = append(rivals, rival)
		}
	}
	if len(rivals) > maxRivals {
		for _, g := range ex.cluster.GPUs {
			if !g.Removed() && ex.hostAt(g.Host).Pool == t.pool.Name {
				gpus = append(gpus, g.Number)
			}
		}
		return gpus
	}
	for _, rival := range rivals {
		gpus = append(gpus, ex.gpusOpenTo(rival)...)
	}
	slices.Sort(gpus)
	return slices.Compact(gpus)
}

// maxRivals bounds the kinds of queued task for which lostWithTurn walks the GPUs. More are assumed to want them all.
const maxRivals = 16

// gpusOpenTo lists the GPUs with room that no claim or limit keeps from a queued task.
func (ex *explainer) gpusOpenTo(t *Task) (gpus []int) {
	if t.request().NeedsNoGPU() || ex.pools.aboveFloor(t) || ex.placer.whyBlocked(t).Code != "" {
		return nil
	}
	excluded := ex.placer.excludedGPUs(t)
	for _, g := range ex.suitableGPUs(t.pool, t.request()) {
		if g.AllocatedMilli < 1000 && ex.cluster.Usable(g.Number) && !slices.Contains(excluded, g.Number) {
			gpus = append(gpus, g.Number)
		}
	}
	return gpus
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
	return slices.Compact(limits)
}

// wouldStart reports whether t fits on the free GPUs that it may use, counting its own reservation and any one other
// that it may backfill.
func (ex *explainer) wouldStart(t *Task) bool {
	if ex.placer.whyBlocked(t).Code != "" {
		return false
	}
	defer ex.suspendOwnReservation(t)()
	return ex.fitsNow(t) || ex.wouldBackfill(t)
}

func (ex *explainer) fitsNow(t *Task) bool {
	parts, _ := ex.placer.choose(t, ex.placer.query(t))
	return parts != nil
}

func (ex *explainer) wouldBackfill(t *Task) bool {
	return slices.ContainsFunc(t.pool.backfillReservations(), func(r *Reservation) bool {
		if !r.inForce || !ex.backfill.hasRoom(r) || !ex.backfill.mayBackfill(t, ex.backfill.windowOf(r)) {
			return false
		}
		defer ex.reinstateReservations(t.pool, ex.suspendReservations([]*Reservation{r}))
		return ex.fitsNow(t)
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
