package engine

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/work"
)

// taskControl handles requests about existing tasks, failed dependencies, and retention.
//
// A task's lease is its current allocation, so t.lease == nil means that the task is queued or has ended. Closing a
// lease stops the task, which then enters the given state. An external lease is a task without a command, which holds
// GPUs for a client. A booking is a tenant's advance reservation.
type taskControl struct {
	*step
	bookings  *booking.Calendar
	pools     *poolStore
	taskStore *taskStore
	placer    *placer
	predictor *predictor
	backfill  *backfill
	lifecycle *lifecycle

	postponed postponedPurge // not stored
}

// newTaskControl takes the stores and components that it uses.
func newTaskControl(st *step, s *stores, pl *placer, bf *backfill, lc *lifecycle) *taskControl {
	return &taskControl{
		step:      st,
		bookings:  s.bookings,
		pools:     s.pools,
		taskStore: s.taskStore,
		placer:    pl,
		predictor: s.predictor,
		backfill:  bf,
		lifecycle: lc,
	}
}

func (tc *taskControl) cancel(t *Task, c Cancel) error {
	reason := work.Reason{Code: work.Cancelled, Msg: "cancelled by " + c.By, By: c.Caller}
	switch {
	case t.lease == nil:
		tc.emit(StateChanged{t.ID, work.StateCancelled, reason})
	case t.lease.Closing && t.lease.NextState == work.StateCancelled: // It is already being cancelled.
	default:
		tc.lifecycle.close(t.lease, work.StateCancelled, reason)
	}
	return nil
}

func (tc *taskControl) cancelAll(c CancelAll) {
	for _, id := range c.Tasks {
		if t, err := tc.activeTask(id); err == nil {
			_ = tc.cancel(t, Cancel{id, c.By, c.Caller}) // It never fails.
		}
	}
}

// hold puts a queued task on hold, or releases it if h.On is false.
func (tc *taskControl) hold(t *Task, h Hold) error {
	switch {
	case !t.IsQueued():
		return work.Conflictf("task %d is %s: only a queued task can be held or released", t.ID, t.State)
	case t.OnHold != h.On:
		tc.emit(HoldChanged(h))
	}
	return nil
}

func (tc *taskControl) requeue(t *Task, ev Requeue) error {
	if t.Spec.IsExternalLease() || !t.IsRunning() || !t.hasOpenLease() {
		return work.Conflictf("task %d is %s: only a running task can be requeued", t.ID, t.State)
	}
	tc.lifecycle.close(t.lease, work.Queued, work.Requeued.Reasonf("requeued by %s, at the back of the queue", ev.By))
	return nil
}

func (tc *taskControl) checkpoint(t *Task, _ Checkpoint) error {
	if !t.IsRunning() {
		return work.Conflictf("task %d is %s: only a running task can report a checkpoint", t.ID, t.State)
	}
	tc.emit(Checkpointed{Task: t.ID})
	return nil
}

// declareFinished records that the current attempt has done all of its work. A task that is told to stop is otherwise
// requeued whatever its exit code, because many programs exit with 0 on SIGTERM.
func (tc *taskControl) declareFinished(t *Task, _ DeclareFinished) error {
	switch {
	case t.Spec.IsExternalLease():
		return work.Conflictf("task %d is a lease and runs no command: end it with gpupool lease release %d", t.ID, t.ID)
	case t.lease == nil:
		return work.Conflictf("task %d is %s: only a task that has started can be declared finished; gpupool cancel %d removes it from the queue",
			t.ID, t.State, t.ID)
	case !t.DeclaredFinished:
		// The declaration is journaled as a final checkpoint.
		tc.emit(Checkpointed{Task: t.ID, Finished: true})
	}
	return nil
}

// amend handles a request to change a task's priority, limits or resources, and journals the result as SpecChanged. A
// user may extend a running task's time limit only if that delays no reservation or booking; an operator always may.
func (tc *taskControl) amend(t *Task, ev ChangeSpec) error {
	switch {
	case ev.Token != nil:
		adoption := specChangeFromCurrent(t, "")
		adoption.Token, adoption.By, adoption.Amended = ev.Token, ev.By, t.Amended
		tc.emit(adoption)
		return nil
	case !t.IsQueued() && (ev.Priority != nil || ev.TTL != nil || ev.Begin != nil):
		return work.Conflictf("task %d is %s: priority, TTL and start time can be changed only while it is queued; its time limit can be changed now",
			t.ID, t.State)
	case ev.Request != nil && (!t.IsQueued() || ev.Request.MemberCount() != t.Spec.Request.MemberCount()):
		return work.Conflictf("task %d is %s: its request can be changed only while it is queued, and must keep its number of members",
			t.ID, t.State)
	}

	amendment := specChangeFromCurrent(t, "")
	original := amendment
	amendment.Request = ev.Request
	amendment.Begin = ev.Begin
	if ev.Priority != nil {
		amendment.Priority = *ev.Priority
		amendment.PriorityGranted = amendment.Priority == work.High && (ev.Operator || t.PriorityGranted)
	}
	if ev.MaxRuntime != nil {
		amendment.MaxRuntime = *ev.MaxRuntime
		// RuntimeLimitExempt lets the task exceed the pool's time limit. If a user raises the task's limit, the task
		// loses the exemption. If an operator sets the limit, the task is exempt whenever that exceeds the pool's.
		amendment.RuntimeLimitExempt = amendment.RuntimeLimitExempt && !longerLimit(amendment.MaxRuntime, original.MaxRuntime)
		if ev.Operator {
			amendment.RuntimeLimitExempt = longerLimit(amendment.MaxRuntime, t.poolLimit().MaxRun)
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
		amendment.Prediction = new(tc.predictor.forecast.Predict(forecastJob(amendment.ApplyTo(t.Spec), t.Prediction.Command)))
		if !longerLimit(amendment.MaxRuntime, original.MaxRuntime) { // Other tasks may have raised the average since.
			*amendment.Prediction = amendment.Prediction.RankedAtMost(t.Prediction)
		}
	}
	amendment.By = ev.By
	tc.emit(amendment)
	return nil
}

// ExtendLimit is a ChangeSpec whose MaxRuntime is added to the task's present time limit.
type ExtendLimit struct{ ChangeSpec }

func (ev ExtendLimit) apply(e *Engine) { onActiveTask(e, ev.Task, ev.ChangeSpec, e.taskControl.extend) }

func (tc *taskControl) extend(t *Task, ev ChangeSpec) error {
	if t.RunTimeLimit() == 0 {
		return work.Conflictf("task %d has no time limit to add to: leave out the + to set one", t.ID)
	}
	if ev.MaxRuntime != nil {
		ev.MaxRuntime = new(t.RunTimeLimit() + *ev.MaxRuntime)
	}
	return tc.amend(t, ev)
}

// specChangeFromCurrent returns a change that keeps the task's current settings, for the caller to modify. If pool is
// not empty, it moves the task to that pool.
func specChangeFromCurrent(t *Task, pool string) SpecChanged {
	return SpecChanged{
		Task:               t.ID,
		Pool:               pool,
		Priority:           t.Spec.Priority,
		MaxRuntime:         t.Spec.MaxRuntime,
		TTL:                t.Spec.TTL,
		RuntimeLimitExempt: t.Spec.RuntimeLimitExempt,
		PriorityGranted:    t.PriorityGranted,
		Amended:            true,
	}
}

// validateChange checks the spec that would result from a change. Operators are exempt from the pool's priority rules
// and from whyNoExtension.
func (tc *taskControl) validateChange(t *Task, change *SpecChanged, operator bool) error {
	proposed := *t // the task as it would be
	proposed.Spec = change.ApplyTo(t.Spec)
	if err := cmp.Or(proposed.Spec.Validate(), t.pool.validateTimeLimit(proposed.Spec)); err != nil {
		return err
	}
	if err := t.pool.checkPriority(proposed.Spec); err != nil && change.Priority != t.Spec.Priority && !operator {
		return err
	}
	ran, limit := t.LimitUsed(tc.now), proposed.RunTimeLimit()
	switch {
	case change.MaxRuntime == t.Spec.MaxRuntime:
		return nil
	case limit > 0 && limit <= ran:
		return work.Conflictf("task %d has already run for %s, so that limit would stop it now: set a longer one, or stop it with gpupool cancel %d",
			t.ID, work.FormatSeconds(ran), t.ID)
	case operator || t.lease == nil || !longerLimit(limit, t.RunTimeLimit()):
		return nil
	}
	if obstacle := tc.whyNoExtension(&proposed); obstacle != "" {
		return work.Conflictf("%s: %s, or ask an operator", obstacle, tc.describeLongestLimit(t))
	}
	return nil
}

// longerLimit reports whether time limit a is longer than b, where 0 means unlimited.
func longerLimit(a, b time.Duration) bool { return b != 0 && (a == 0 || a > b) }

// describeLongestLimit advises the longest time limit, in whole minutes more, that a task's user could set.
func (tc *taskControl) describeLongestLimit(t *Task) string {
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
func (tc *taskControl) whyNoExtension(t *Task) string {
	// ends is the latest time at which the task would free its GPUs, including its grace period.
	ends := never
	if m := t.RunTimeLimit(); m > 0 {
		ends = tc.now.Add(m - t.LimitUsed(tc.now) + tc.grace(t))
	}
	holds := func(gpu int) bool {
		return t.lease.Parts[0].heldBeforeParking(gpu) || slices.ContainsFunc(tc.leasesOnGPU(gpu), func(l *Lease) bool { return l.Task == t.ID })
	}

	for _, p := range tc.pools.all {
		for _, r := range p.Reservations {
			reservingSpec := tc.tasks[r.Task].Spec
			inTheWay := t.Backfill.For == r.Task || reservingSpec.Tenant != t.Tenant() && anyGPU(r.Parts, holds)
			if !inTheWay || ends <= tc.backfill.latestExtension(t.lease, r) {
				continue
			}
			when := ""
			if r.ExpectedAt(tc.now) != 0 {
				when = ", from about " + r.At.Text()
			}
			return fmt.Sprintf("the GPUs of task %d are reserved for %s%s, and this extension would delay it",
				t.ID, tc.nameFor(tc.tasks[r.Task], t), when)
		}
	}

	// A borrower of several GPUs would have a reservation, had t not been parked.
	isWideBorrower := func(l *Lease) bool {
		return (l.tenant() != t.Tenant() || t.Backfill.For == l.Task) && l.milli() > 1000 && !l.task.IsModelWorker() && t.mayReclaimFrom(l)
	}
	if anyGPU(t.lease.Parts[0].originalParts(), func(g int) bool { return slices.ContainsFunc(tc.leasesOnGPU(g), isWideBorrower) }) {
		return fmt.Sprintf("task %d is parked, and this extension could delay the task that has borrowed its GPUs; it is judged anew after a wake", t.ID)
	}

	for _, b := range tc.bookings.All() {
		if b.Tenant != t.Tenant() && tc.now < b.From && ends > b.From && // It would run into another tenant's booking.
			(t.Spec.NoPreempt || tc.placer.latestStart(t, b) < t.StartedAt) && // With this limit it could not have started there.
			slices.ContainsFunc(b.GPUs, holds) {
			return fmt.Sprintf("%s has booked GPUs of task %d from %s, and this extension would overlap the booking", b.Tenant, t.ID, b.From.Text())
		}
	}
	return ""
}

// enforceTimeLimit stops a task that has reached its time limit. The task fails unless it has requeues left.
func (tc *taskControl) enforceTimeLimit(t *Task) {
	reason, nextState := work.TimeLimitReached.Reasonf("reached its time limit of %s", t.describeLimit()), work.Failed
	if t.TimeoutRequeueCount < t.Spec.TimeoutRequeues {
		reason.Msg += fmt.Sprintf("; it is requeued at the back of the queue (requeue %d of %d)",
			t.TimeoutRequeueCount+1, t.Spec.TimeoutRequeues)
		nextState = work.Queued
	}
	tc.lifecycle.close(t.lease, nextState, reason)
}

// warnOfTimeLimit announces when a task will be stopped. The announced time is at least warningLead from now, even if
// the task's limit ends sooner.
func (tc *taskControl) warnOfTimeLimit(t *Task) {
	tc.emit(Warned{
		Task:   t.ID,
		At:     max(t.RunDeadline(), tc.now.Add(warningLead(t.RunTimeLimit()))),
		Reason: work.TimeLimitReached.Reasonf("it will reach its time limit of %s", t.describeLimit()),
	})
}

// cancelUnsatisfiable cancels, transitively, the tasks whose dependencies can no longer be met.
func (tc *taskControl) cancelUnsatisfiable() {
	for id := range tc.taskStore.unsatisfiable.drain {
		t := tc.tasks[id]
		if t == nil || !t.IsQueued() {
			continue
		}
		if reason, unmet := tc.taskStore.unmetDependency(t); unmet {
			tc.emit(StateChanged{t.ID, work.StateCancelled, reason})
		}
	}
}
