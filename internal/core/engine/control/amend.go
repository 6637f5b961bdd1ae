package control

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Amend handles a request to change a task's priority, limits or resources, and journals the result as SpecChanged. A
// user may extend a running task's time limit only if that delays no reservation or booking; an operator always may.
func (tc *Tasks) Amend(t *state.Task, ev ChangeSpec) error {
	switch {
	case ev.Token != nil:
		adoption := lease.SpecChangeFromCurrent(t, "")
		adoption.Token, adoption.By, adoption.Amended = ev.Token, ev.By, t.Amended
		tc.Emit(adoption)
		return nil
	case !t.IsQueued() && (ev.Priority != nil || ev.SubPriority != nil || ev.TTL != nil || ev.Begin != nil):
		return work.Conflictf("task %d is %s: priority, TTL and start time can be changed only while it is queued; its time limit can be changed now",
			t.ID, t.State)
	case !t.IsQueued() && (ev.Move != nil || ev.MinRuntime != nil):
		return work.Conflictf("task %d is %s: its kind of GPU, partition and minimum time limit can be changed only while it is queued", t.ID, t.State)
	case ev.Request != nil && (!t.IsQueued() || ev.Request.MemberCount() != t.Spec.Request.MemberCount()):
		return work.Conflictf("task %d is %s: its request can be changed only while it is queued, and must keep its number of members",
			t.ID, t.State)
	}

	amendment := lease.SpecChangeFromCurrent(t, "")
	original := amendment
	amendment.Request = ev.Request
	amendment.Begin = ev.Begin
	amendment.SubPriority = ev.SubPriority
	amendment.MinRuntime = ev.MinRuntime
	if ev.Move != nil {
		if err := tc.addMove(&amendment, t, *ev.Move, ev.Operator); err != nil {
			return err
		}
	}
	if ev.Priority != nil {
		amendment.Priority = *ev.Priority
		amendment.PriorityGranted = amendment.Priority == work.High && (ev.Operator || amendment.PriorityGranted)
	}
	if ev.MaxRuntime != nil {
		amendment.MaxRuntime = *ev.MaxRuntime
		amendment.ReplacesLimit = t.LoweredLimit > 0
		// RuntimeLimitExempt lets the task exceed the pool's time limit. If a user raises the task's limit, the task
		// loses the exemption. If an operator sets the limit, the task is exempt whenever that exceeds the pool's.
		amendment.RuntimeLimitExempt = amendment.RuntimeLimitExempt && !state.LongerLimit(amendment.MaxRuntime, original.MaxRuntime)
		if ev.Operator {
			amendment.RuntimeLimitExempt = state.LongerLimit(amendment.MaxRuntime, tc.changed(t, &amendment).PoolLimit().MaxRun)
		}
	}
	if ev.TTL != nil {
		amendment.TTL = max(*ev.TTL, 0)
	}

	if amendment == original {
		return nil
	}
	if err := tc.validateChange(t, &amendment, ev.Operator); err != nil {
		return err
	}
	if amendment.MaxRuntime != original.MaxRuntime { // The limit caps the prediction, which orders the queue.
		amendment.Prediction = new(tc.predictor.Forecast.Predict(state.ForecastJob(amendment.ApplyTo(t.Spec), t.Prediction.Command)))
		if !state.LongerLimit(amendment.MaxRuntime, original.MaxRuntime) { // Other tasks may have raised the average since.
			*amendment.Prediction = amendment.Prediction.RankedAtMost(t.Prediction)
		}
	}
	amendment.By = ev.By
	tc.Emit(amendment)
	return nil
}

// Extend is Amend, with a MaxRuntime that is added to the present limit.
func (tc *Tasks) Extend(t *state.Task, ev ChangeSpec) error {
	if t.RunTimeLimit() == 0 {
		return work.Conflictf("task %d has no time limit to add to: leave out the + to set one", t.ID)
	}
	if ev.MaxRuntime != nil {
		ev.MaxRuntime = new(t.RunTimeLimit() + *ev.MaxRuntime)
	}
	return tc.Amend(t, ev)
}

// validateChange checks the spec that would result from a change. Operators are exempt from the pool's priority rules
// and from whyNoExtension.
func (tc *Tasks) validateChange(t *state.Task, change *state.SpecChanged, operator bool) error {
	proposed := tc.changed(t, change)
	if err := cmp.Or(proposed.Spec.Validate(), proposed.Pool.ValidateTimeLimit(proposed.Spec)); err != nil {
		return err
	}
	needsRight := change.Priority != t.Spec.Priority || proposed.Pool != t.Pool
	if err := proposed.Pool.CheckPriority(proposed.Spec); err != nil && needsRight && !operator {
		return err
	}
	ran, limit := t.LimitUsed(tc.Now), proposed.RunTimeLimit()
	switch {
	case change.MaxRuntime == t.Spec.MaxRuntime && limit == t.RunTimeLimit():
		return nil
	case limit > 0 && limit <= ran:
		return work.Conflictf("task %d has already run for %s, so that limit would stop it now: set a longer one, or stop it with gpupool cancel %d",
			t.ID, work.FormatSeconds(ran), t.ID)
	case operator || t.CurrentLease == nil || !state.LongerLimit(limit, t.RunTimeLimit()):
		return nil
	}
	if obstacle := tc.whyNoExtension(proposed); obstacle != "" {
		return work.Conflictf("%s: %s, or ask an operator", obstacle, tc.describeLongestLimit(t))
	}
	return nil
}

// changed returns a copy of a task as it would be after a change.
func (tc *Tasks) changed(t *state.Task, change *state.SpecChanged) *state.Task {
	proposed := *t
	proposed.Spec = change.ApplyTo(t.Spec)
	proposed.Pool = tc.pools.ByName[proposed.Spec.Pool]
	if change.ReplacesLimit {
		proposed.LoweredLimit = 0
	}
	return &proposed
}

// describeLongestLimit advises the longest time limit, in whole minutes more, that a task's user could set.
func (tc *Tasks) describeLongestLimit(t *state.Task) string {
	const searched = 365 * 24 * time.Hour
	proposed := *t
	proposed.Spec = new(*t.Spec)
	proposed.LoweredLimit = 0
	minutes := sort.Search(int(searched/time.Minute), func(n int) bool {
		proposed.Spec.MaxRuntime = t.RunTimeLimit() + time.Duration(n+1)*time.Minute
		return tc.whyNoExtension(&proposed) != ""
	})
	if minutes == 0 {
		return "keep its limit of " + work.FormatDuration(t.RunTimeLimit())
	}
	return "set a limit of at most " + work.FormatDuration(t.RunTimeLimit()+time.Duration(minutes)*time.Minute)
}

// whyNoExtension says which reservation or booking of another tenant a task's time limit would run into, or returns "".
func (tc *Tasks) whyNoExtension(t *state.Task) string {
	// ends is the latest time at which the task would free its GPUs, including its grace period.
	ends := state.Never
	if m := t.RunTimeLimit(); m > 0 {
		ends = tc.Now.Add(m - t.LimitUsed(tc.Now) + tc.Grace(t))
	}
	holds := func(gpu int) bool {
		return t.CurrentLease.Parts[0].HeldBeforeParking(gpu) || slices.ContainsFunc(tc.LeasesOnGPU(gpu), func(l *state.Lease) bool { return l.Task == t.ID })
	}

	for _, p := range tc.pools.All {
		for _, r := range p.Reservations {
			reservingSpec := tc.Tasks[r.Task].Spec
			inTheWay := t.Backfill.For == r.Task || reservingSpec.Tenant != t.Tenant() && state.AnyGPU(r.Parts, holds)
			if !inTheWay || ends <= tc.backfill.LatestExtension(t.CurrentLease, r) {
				continue
			}
			when := ""
			if r.ExpectedAt(tc.Now) != 0 {
				when = ", from about " + r.At.Text()
			}
			return fmt.Sprintf("the GPUs of task %d are reserved for %s%s, and this extension would delay it",
				t.ID, tc.NameFor(tc.Tasks[r.Task], t), when)
		}
	}

	// A borrower of several GPUs would have a reservation, had t not been parked.
	isWideBorrower := func(l *state.Lease) bool {
		return (l.Tenant() != t.Tenant() || t.Backfill.For == l.Task) && l.Milli() > 1000 && !l.OwningTask.IsModelWorker() && t.MayReclaimFrom(l)
	}
	if state.AnyGPU(t.CurrentLease.Parts[0].OriginalParts(), func(g int) bool { return slices.ContainsFunc(tc.LeasesOnGPU(g), isWideBorrower) }) {
		return fmt.Sprintf("task %d is parked, and this extension could delay the task that has borrowed its GPUs; it is judged anew after a wake", t.ID)
	}

	for _, b := range tc.bookings.All() {
		if b.Tenant != t.Tenant() && tc.Now < b.From && ends > b.From && // It would run into another tenant's booking.
			(t.Spec.NoPreempt || tc.placer.LatestStart(t, b) < t.StartedAt) && // With this limit it could not have started there.
			slices.ContainsFunc(b.GPUs, holds) {
			return fmt.Sprintf("%s has booked GPUs of task %d from %s, and this extension would overlap the booking", b.Tenant, t.ID, b.From.Text())
		}
	}
	return ""
}
