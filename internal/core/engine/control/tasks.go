package control

import (
	"fmt"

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
	admission *Admission

	Postponed PostponedPurge // not stored
}

// NewTasks takes the stores and components that it uses.
func NewTasks(st *state.Step, s *state.Stores, pl *filter.Placer, bf *filter.Backfill, lc *lease.Lifecycle, ad *Admission) *Tasks {
	return &Tasks{
		Step:      st,
		bookings:  s.Bookings,
		pools:     s.Pools,
		taskStore: s.TaskStore,
		placer:    pl,
		predictor: s.Predictor,
		backfill:  bf,
		lifecycle: lc,
		admission: ad,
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
