package explain

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// Advice is the remedies that have been tried for a queued task.
type Advice struct {
	task     *state.Task
	Remedies []remedy.Remedy
}

// For words the remedies that a reader of the task may apply.
func (a Advice) For(role work.Role) (clauses []string) {
	for _, r := range a.Remedies {
		reader := remedy.Reader{Role: role, Kubernetes: a.task.Spec.AdoptedWorkload != ""}
		if r.Kind == remedy.NoFloor { // It changes the pool, not the task.
			reader.Kubernetes = a.task.Pool.RunsPods()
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

// Options lists the changes with each of which a queued task would start now at its present size. Each is tried on a copy
// of the task, by the scheduler's own tests. One more ends a wait that would otherwise have no end.
func (ex *Explainer) Options(t *state.Task) Advice {
	advice := Advice{task: t}
	lacksPods := t.Spec.AdoptedWorkload != "" && !t.Spec.Hold // gpupool itself holds it, until they are back.
	if t.IsQueued() && t.OnHold && !lacksPods {
		advice.Remedies = []remedy.Remedy{{Kind: remedy.Release, Task: t.ID}}
	}
	if !ex.needsAdvice(t) {
		return advice
	}
	if limit := ex.LongestLimitToStart(t); limit > 0 {
		advice.Remedies = append(advice.Remedies, remedy.Remedy{Kind: remedy.TimeLimit, Task: t.ID, Limit: limit})
	}
	if kind, s := withConsent(t); kind != "" && ex.wouldStartInstead(t, s) {
		advice.Remedies = append(advice.Remedies, remedy.Remedy{Kind: kind, Limit: s.Grace})
	}
	if servers := ex.OwnServersInTheWay(t); servers.areAlone {
		advice.Remedies = append(advice.Remedies, remedy.Remedy{Kind: remedy.StopServers, Name: servers.names()})
	}
	return advice
}

// LongestLimitToStart returns the longest of LimitsToTry with which t would start now, or 0. There is one for each booking,
// and a shorter one opens no fewer GPUs, so it bisects.
func (ex *Explainer) LongestLimitToStart(t *state.Task) time.Duration {
	limits := ex.LimitsToTry(t)
	helps := func(i int) bool { return ex.WouldStartWithLimit(t, limits[i]) }
	shortest := len(limits) - 1
	if shortest < 0 || !helps(shortest) {
		return 0
	}
	return limits[sort.Search(shortest, helps)]
}

// WouldStartWithLimit reports whether a queued task would start now if it had a time limit of that length.
func (ex *Explainer) WouldStartWithLimit(t *state.Task, limit time.Duration) bool {
	trial := *t
	trial.Spec = new(*t.Spec)
	trial.Spec.MaxRuntime = limit
	return ex.wouldStart(&trial)
}

// needsAdvice reports whether a task waits for something that its user's choices can change.
func (ex *Explainer) needsAdvice(t *state.Task) bool {
	own := t.Reservation()
	isAboutToStart := own != nil && own.Preempts() || ex.Now < ex.BackoffUntil(t) || ex.AwaitsOldSlices(t)
	return t.IsQueued() && t.InQueue && !t.IsModelWorker() && !isAboutToStart && !ex.wouldStart(t)
}

// rayLabel is ray.Label. A cluster's autoscaler decides for its workers, and gpupool ray has no --requeue.
const rayLabel = "ray"

// withConsent returns the next step by which a task's user can agree to preemption, and the spec with that step taken.
// The kind is empty if there is none.
func withConsent(t *state.Task) (remedy.Kind, work.Spec) {
	s := *t.Spec
	switch {
	case t.AgreedToRequeue():
	case s.IsExternalLease():
		s.Revocable = true
		s.Grace = cmp.Or(s.Grace, time.Minute) // The default is its whole TTL, which may be more than a borrower gets.
		return remedy.GiveBack, s
	case s.NoPreempt:
		s.NoPreempt = false
		return remedy.Preemptible, s
	case !s.ReadsClientInput() && s.Labels[rayLabel] == "":
		s.Requeue = new(true)
		return remedy.Requeue, s
	}
	return "", s
}

// wouldStartInstead reports whether s would start now if t were cancelled and s submitted. The new task has nothing of
// what t has earned by waiting.
func (ex *Explainer) wouldStartInstead(t *state.Task, s work.Spec) bool {
	fresh := &state.Task{
		ID:         ex.taskStore.LastID + 1,
		Spec:       &s,
		State:      work.Queued,
		Prediction: ex.backfill.Predictor.Forecast.Predict(state.ForecastJob(&s, t.Prediction.Command)),
		Array:      t.Array,
		OnEndOf:    t.OnEndOf,
		Pool:       ex.pools.ByName[s.Pool],
		QueueState: state.QueueState{QueuedAt: ex.Now},
	}
	return ex.startsInPlaceOf(t, fresh) && ex.rules.Admits(&s) && !slices.ContainsFunc(fresh.Pool.BackfillReservations(), ex.isAboutToMove)
}

func (ex *Explainer) startsInPlaceOf(t, fresh *state.Task) bool {
	defer ex.SuspendOwnReservation(t)()
	defer ex.HideFromPlacement(ex.lostWithTurn(t))()
	switch {
	case ex.placer.WhyBlocked(fresh).Code != "":
		return false
	case ex.fitsNow(fresh), !ex.mayGetReservation(fresh) && ex.wouldBackfill(fresh):
		return true
	}
	return !t.MayBorrowParked() && ex.wouldParkOthers(fresh)
}

// isAboutToMove reports whether a reservation gets other GPUs in the next pass. Cancelling a task causes one, so the GPUs
// that are free now may not be afterwards.
func (ex *Explainer) isAboutToMove(r *state.Reservation) bool {
	owner := ex.Tasks[r.Task]
	turns := owner.Pool.BackfillReservations()
	own := slices.Index(turns, r)
	defer ex.ReinstateReservations(owner.Pool, ex.SuspendReservations(turns[own:]))
	return !slices.Equal(state.GPUsOf(ex.rules.ChooseParts(owner, turns[:own])), state.GPUsOf(r.Parts))
}

// mayGetReservation reports whether a new task could get a reservation beside those in force. It would then not backfill.
func (ex *Explainer) mayGetReservation(t *state.Task) bool {
	firm := slices.DeleteFunc(t.Pool.BackfillReservations(), func(r *state.Reservation) bool { return !r.InForce })
	if len(firm) > 1 { // It may take one of them over, and then cannot backfill the others.
		firm = slices.DeleteFunc(firm, func(r *state.Reservation) bool {
			return !ex.HasWaitingGPU(r) || ex.pools.HasRightOver(t, ex.Tasks[r.Task])
		})
	}
	return !t.Request().NeedsNoGPU() && !ex.rules.AllClaimed(t, firm)
}

// lostWithTurn lists the GPUs that other queued tasks could take or reserve if t gave up its suspended reservation.
func (ex *Explainer) lostWithTurn(t *state.Task) (gpus []int) {
	if t.Reservation() == nil {
		return nil
	}
	var rivals []*state.Task
	for subQueue := range t.Pool.Queue.AllSubQueues() { // map order is irrelevant: the result is a set
		if rival := ex.Tasks[subQueue.First().ID]; rival != t || subQueue.Len() > 1 {
			rivals = append(rivals, rival)
		}
	}
	if len(rivals) > maxRivals {
		for _, g := range ex.Cluster.GPUs {
			if !g.Removed() && ex.HostAt(g.Host).Pool == t.Pool.Name {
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
func (ex *Explainer) gpusOpenTo(t *state.Task) (gpus []int) {
	if t.Request().NeedsNoGPU() || ex.pools.AboveFloor(t) || ex.placer.WhyBlocked(t).Code != "" {
		return nil
	}
	excluded := ex.placer.ExcludedGPUs(t)
	for _, g := range ex.SuitableGPUs(t.Pool, t.Request()) {
		if g.AllocatedMilli < 1000 && ex.Cluster.Usable(g.Number) && !slices.Contains(excluded, g.Number) {
			gpus = append(gpus, g.Number)
		}
	}
	return gpus
}

// LimitsToTry lists the time limits with which t would end before a reservation or a booking is due, longest first.
// Leases and other controllers' pods cannot be given one.
func (ex *Explainer) LimitsToTry(t *state.Task) (limits []time.Duration) {
	if t.Spec.IsExternalLease() || t.Spec.AdoptedWorkload != "" {
		return nil
	}
	add := func(due work.Time) {
		limit := due.Sub(ex.Now) - ex.Grace(t)
		if limit != state.AssumedTimeLeft { // Any other end is fixed, so leave the user a minute to act.
			limit = (limit - time.Minute).Truncate(time.Minute)
		}
		if limit > 0 {
			limits = append(limits, limit+t.LimitUsed(ex.Now).Truncate(time.Minute))
		}
	}
	for _, r := range t.Pool.BackfillReservations() {
		if r.Task != t.ID && ex.backfill.HasRoom(r) {
			add(ex.backfill.WindowOf(r).ByLimits)
		}
	}
	for _, b := range ex.bookings.All() {
		if b.Pool == t.Pool.Name && b.Tenant != t.Tenant() {
			add(b.From)
		}
	}
	slices.Sort(limits)
	slices.Reverse(limits)
	return slices.Compact(limits)
}

// wouldStart reports whether t fits on the free GPUs that it may use, counting its own reservation and any one other
// that it may backfill.
func (ex *Explainer) wouldStart(t *state.Task) bool {
	if ex.placer.WhyBlocked(t).Code != "" {
		return false
	}
	defer ex.SuspendOwnReservation(t)()
	return ex.fitsNow(t) || ex.wouldBackfill(t)
}

func (ex *Explainer) fitsNow(t *state.Task) bool {
	parts, _ := ex.placer.Choose(t, ex.placer.Query(t))
	return parts != nil
}

func (ex *Explainer) wouldBackfill(t *state.Task) bool {
	return slices.ContainsFunc(t.Pool.BackfillReservations(), func(r *state.Reservation) bool {
		if !r.InForce || !ex.backfill.HasRoom(r) || !ex.backfill.MayBackfill(t, ex.backfill.WindowOf(r)) {
			return false
		}
		defer ex.ReinstateReservations(t.Pool, ex.SuspendReservations([]*state.Reservation{r}))
		return ex.fitsNow(t)
	})
}

// wouldParkOthers reports whether t would fit if idle tasks were parked for it.
func (ex *Explainer) wouldParkOthers(t *state.Task) bool {
	if len(t.Pool.Idle) == 0 || !t.MayBorrowParked() || ex.BlockedByLatencyReserve(t) {
		return false
	}
	defer ex.SuspendOwnReservation(t)()
	defer ex.placer.HideForbidden(t)()
	plan, ok := ex.placer.FitWithout(t, func(l *state.Lease) bool { return l.OwningTask.IsIdle() && ex.MayPark(l.OwningTask) })
	return ok && slices.ContainsFunc(filter.TasksOf(plan.Victims), func(id work.TaskID) bool { return ex.Tasks[id].IsIdle() })
}
