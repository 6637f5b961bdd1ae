package control

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Tasks handles requests about existing tasks, failed dependencies, and retention.
//
// A task's lease is its current allocation, so t.lease == nil means that the task is queued or has ended. Closing a
// lease stops the task, which then enters the given state. An external lease is a task without a command, which holds
// GPUs for a client. A booking is a tenant's advance reservation.
type Tasks struct {
	*state.Step
	bookings  *calendar.Calendar
	pools     *state.PoolStore
	taskStore *state.TaskStore
	placer    *filter.Placer
	predictor *state.Predictor
	backfill  *filter.Backfill
	lifecycle *lease.Lifecycle

	Postponed PostponedPurge // not stored
}

// NewTasks takes the stores and components that it uses.
func NewTasks(st *state.Step, s *state.Stores, pl *filter.Placer, bf *filter.Backfill, lc *lease.Lifecycle) *Tasks {
	return &Tasks{
		Step:      st,
		bookings:  s.Bookings,
		pools:     s.Pools,
		taskStore: s.TaskStore,
		placer:    pl,
		predictor: s.Predictor,
		backfill:  bf,
		lifecycle: lc,
	}
}

// Cancel ends a task. One that has a lease is stopped first.
func (tc *Tasks) Cancel(t *state.Task, c Cancel) error {
	reason := work.Reason{Code: work.Cancelled, Msg: "cancelled by " + c.By, By: c.Caller}
	switch {
	case t.CurrentLease == nil:
		tc.Emit(state.StateChanged{Task: t.ID, State: work.StateCancelled, Reason: reason})
	case t.CurrentLease.Closing && t.CurrentLease.NextState == work.StateCancelled: // It is already being cancelled.
	default:
		tc.lifecycle.Close(t.CurrentLease, work.StateCancelled, reason)
	}
	return nil
}

// CancelAll cancels those of the tasks that have not ended.
func (tc *Tasks) CancelAll(c CancelAll) {
	for _, id := range c.Tasks {
		if t, err := tc.ActiveTask(id); err == nil {
			_ = tc.Cancel(t, Cancel{id, c.By, c.Caller}) // It never fails.
		}
	}
}

// Hold puts a queued task on hold, or releases it if h.On is false.
func (tc *Tasks) Hold(t *state.Task, h Hold) error {
	switch {
	case !t.IsQueued():
		return work.Conflictf("task %d is %s: only a queued task can be held or released", t.ID, t.State)
	case t.OnHold != h.On:
		tc.Emit(state.HoldChanged(h))
	}
	return nil
}

// Requeue stops a running task, and puts it at the back of the queue.
func (tc *Tasks) Requeue(t *state.Task, ev Requeue) error {
	if t.Spec.IsExternalLease() || !t.IsRunning() || !t.HasOpenLease() {
		return work.Conflictf("task %d is %s: only a running task can be requeued", t.ID, t.State)
	}
	tc.lifecycle.Close(t.CurrentLease, work.Queued, work.Requeued.Reasonf("requeued by %s, at the back of the queue", ev.By))
	return nil
}

// Checkpoint records that a running task has saved its work. Its program can be quicker than the report of its start.
func (tc *Tasks) Checkpoint(t *state.Task, _ Checkpoint) error {
	if !t.IsRunning() && t.State != work.Starting {
		return work.Conflictf("task %d is %s: only a running task can report a checkpoint", t.ID, t.State)
	}
	tc.Emit(state.Checkpointed{Task: t.ID})
	return nil
}

// DeclareFinished records that the current attempt has done all of its work. A task that is told to stop is otherwise
// requeued whatever its exit code, because many programs exit with 0 on SIGTERM.
func (tc *Tasks) DeclareFinished(t *state.Task, _ DeclareFinished) error {
	switch {
	case t.Spec.IsExternalLease():
		return work.Conflictf("task %d is a lease and runs no command: end it with gpupool lease release %d", t.ID, t.ID)
	case t.CurrentLease == nil:
		return work.Conflictf("task %d is %s: only a task that has started can be declared finished; gpupool cancel %d removes it from the queue",
			t.ID, t.State, t.ID)
	case !t.DeclaredFinished:
		// The declaration is journaled as a final checkpoint.
		tc.Emit(state.Checkpointed{Task: t.ID, Finished: true})
	}
	return nil
}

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
	case ev.Request != nil && (!t.IsQueued() || ev.Request.MemberCount() != t.Spec.Request.MemberCount()):
		return work.Conflictf("task %d is %s: its request can be changed only while it is queued, and must keep its number of members",
			t.ID, t.State)
	}

	amendment := lease.SpecChangeFromCurrent(t, "")
	original := amendment
	amendment.Request = ev.Request
	amendment.Begin = ev.Begin
	amendment.SubPriority = ev.SubPriority
	if ev.Priority != nil {
		amendment.Priority = *ev.Priority
		amendment.PriorityGranted = amendment.Priority == work.High && (ev.Operator || t.PriorityGranted)
	}
	if ev.MaxRuntime != nil {
		amendment.MaxRuntime = *ev.MaxRuntime
		// RuntimeLimitExempt lets the task exceed the pool's time limit. If a user raises the task's limit, the task
		// loses the exemption. If an operator sets the limit, the task is exempt whenever that exceeds the pool's.
		amendment.RuntimeLimitExempt = amendment.RuntimeLimitExempt && !state.LongerLimit(amendment.MaxRuntime, original.MaxRuntime)
		if ev.Operator {
			amendment.RuntimeLimitExempt = state.LongerLimit(amendment.MaxRuntime, t.PoolLimit().MaxRun)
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
	proposed := *t // the task as it would be
	proposed.Spec = change.ApplyTo(t.Spec)
	if err := cmp.Or(proposed.Spec.Validate(), t.Pool.ValidateTimeLimit(proposed.Spec)); err != nil {
		return err
	}
	if err := t.Pool.CheckPriority(proposed.Spec); err != nil && change.Priority != t.Spec.Priority && !operator {
		return err
	}
	ran, limit := t.LimitUsed(tc.Now), proposed.RunTimeLimit()
	switch {
	case change.MaxRuntime == t.Spec.MaxRuntime:
		return nil
	case limit > 0 && limit <= ran:
		return work.Conflictf("task %d has already run for %s, so that limit would stop it now: set a longer one, or stop it with gpupool cancel %d",
			t.ID, work.FormatSeconds(ran), t.ID)
	case operator || t.CurrentLease == nil || !state.LongerLimit(limit, t.RunTimeLimit()):
		return nil
	}
	if obstacle := tc.whyNoExtension(&proposed); obstacle != "" {
		return work.Conflictf("%s: %s, or ask an operator", obstacle, tc.describeLongestLimit(t))
	}
	return nil
}

// describeLongestLimit advises the longest time limit, in whole minutes more, that a task's user could set.
func (tc *Tasks) describeLongestLimit(t *state.Task) string {
	const searched = 365 * 24 * time.Hour
	proposed := *t
	proposed.Spec = new(*t.Spec)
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

// EnforceTimeLimit stops a task that has reached its time limit. The task fails unless it has requeues left.
func (tc *Tasks) EnforceTimeLimit(t *state.Task) {
	reason, nextState := work.TimeLimitReached.Reasonf("reached its time limit of %s", t.DescribeLimit()), work.Failed
	if t.TimeoutRequeueCount < t.Spec.TimeoutRequeues {
		reason.Msg += fmt.Sprintf("; it is requeued at the back of the queue (requeue %d of %d)",
			t.TimeoutRequeueCount+1, t.Spec.TimeoutRequeues)
		nextState = work.Queued
	}
	tc.lifecycle.Close(t.CurrentLease, nextState, reason)
}

// WarnOfTimeLimit announces when a task will be stopped. The announced time is at least WarningLead from now, even if
// the task's limit ends sooner.
func (tc *Tasks) WarnOfTimeLimit(t *state.Task) {
	tc.Emit(state.Warned{
		Task:   t.ID,
		At:     max(t.RunDeadline(), tc.Now.Add(state.WarningLead(t.RunTimeLimit()))),
		Reason: work.TimeLimitReached.Reasonf("it will reach its time limit of %s", t.DescribeLimit()),
	})
}

// CancelUnsatisfiable cancels, transitively, the tasks whose dependencies can no longer be met.
func (tc *Tasks) CancelUnsatisfiable() {
	for id := range tc.taskStore.Unsatisfiable.Drain {
		t := tc.Tasks[id]
		if t == nil || !t.IsQueued() {
			continue
		}
		if reason, unmet := tc.taskStore.UnmetDependency(t); unmet {
			tc.Emit(state.StateChanged{Task: t.ID, State: work.StateCancelled, Reason: reason})
		}
	}
}
