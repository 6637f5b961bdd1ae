package state

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TaskStore owns the tasks: their states, arrays, dependencies, idempotency keys and retention. It changes them by
// applying facts, the journaled state changes.
type TaskStore struct {
	*Env
	predictor *Predictor
	deadlines *Deadlines
	pools     *PoolStore
	leases    *LeaseStore

	LastID        work.TaskID
	IDs           []work.TaskID                 // ascending; may include purged tasks
	Ended         []work.TaskID                 // oldest first
	PurgedUntil   map[string]work.Time          // by tenant, when the last of its purged tasks ended
	TenantsBegan  map[string]work.TaskID        // see Engine.TenantsBegan
	Keys          map[string]work.TaskID        // by tenant and idempotency key
	Dependents    map[work.TaskID][]work.TaskID // the tasks that wait for a task to end
	Unsatisfiable worklist[work.TaskID]         // tasks to cancel in this Step because a dependency failed
	OnEndDue      worklist[work.TaskID]         // ended tasks whose on-end commands are submitted in this Step
	Webhooks      map[work.TaskID]bool          // ended tasks whose webhooks are pending
}

// Apply changes the tasks as a fact says.
func (ts *TaskStore) Apply(f Fact) {
	switch f := f.(type) {
	case Submitted:
		ts.applySubmitted(f)
	case StateChanged:
		ts.applyStateChanged(f)
	case HoldChanged:
		ts.Tasks[f.Task].OnHold = f.On
		ts.UpdateGate(ts.Tasks[f.Task])
	case StartTimeReached:
		ts.Tasks[f.Task].Deferred = false
		ts.UpdateGate(ts.Tasks[f.Task])
	case WebhookFinished:
		ts.applyWebhookFinished(f)
	case Checkpointed:
		t := ts.Tasks[f.Task]
		t.CheckpointedAt = ts.Now
		t.DeclaredFinished = t.DeclaredFinished || f.Finished
	case SpecChanged:
		ts.applyChanged(f)
	case Warned:
		ts.applyWarned(f)
	case PutAtRisk:
		if t := ts.Tasks[f.Task]; !slices.Contains(t.PutAtRisk, f.Risk) {
			t.PutAtRisk = append(slices.Clip(t.PutAtRisk), f.Risk) // A snapshot may still share the old list.
		}
	case TerminalAttached:
		ts.applyTerminalAttached(f)
	case TasksPurged:
		ts.applyPurged(f)
	case ShadowDecision: // A pool in shadow (dry-run) mode only records what it would have done.
		ts.Tasks[f.Task].Shadow.WouldPark = f.Move == work.MovePark
	case SizeSet:
		t := ts.Tasks[f.Task]
		wasQueued := t.InQueue
		ts.pools.Dequeue(t)
		t.ResizedRequest = f.Request
		t.SizePinnedBy = f.By
		if wasQueued {
			ts.pools.Enqueue(t)
		}
	case RestartPlanned:
		t := ts.Tasks[f.Task]
		t.PlannedRestart = &f.PlannedRestart
		ts.Timers.Add(f.PlannedRestart.At, timer.PlannedRestart, t.owner())
	case RestartCancelled, LeaseClosing:
		ts.Tasks[TaskOf(f)].PlannedRestart = nil
	default:
		ts.applyReason(f)
	}
}

// applyReason updates the reason that users see after a fact about a task's lease. A reason has a code, such as
// work.Running, which is distinct from the task's state, such as work.StateRunning.
func (ts *TaskStore) applyReason(fact Fact) {
	switch f := fact.(type) {
	case StatusNoted:
		ts.Tasks[f.Task].Reason.Msg = f.Status
	case StartProgressed:
		ts.Tasks[f.Task].Reason.Msg = f.Message
	case ReleaseRequested:
		ts.Tasks[f.Task].Reason = f.Reason
	case Suspending:
		ts.Tasks[f.Owner.Task].Reason = f.Reason
	case Resumed:
		if t := ts.Tasks[f.Owner.Task]; t.IsRunning() {
			t.Reason = work.Running.Reasonf("parking was cancelled, and it keeps running")
		}
	}
}

func (ts *TaskStore) applySubmitted(f Submitted) {
	p := ts.pools.ByName[f.Spec.Pool]
	t := &Task{
		ID:            f.Task,
		Spec:          f.Spec,
		State:         work.Queued,
		Submitted:     ts.Now,
		EligibleSince: ts.Now,
		Prediction:    f.Prediction,
		Array:         f.Array,
		Index:         f.Index,
		RerunOf:       f.RerunOf,
		OnEndOf:       f.OnEndOf,
		OnHold:        f.Spec.Hold,
		Pool:          p,
		QueueState:    QueueState{QueuedAt: ts.Now},
	}
	if f.Spec.Terminal != (work.Terminal{}) {
		t.DetachedAt = ts.Now // until a user attaches
	}
	if f.RerunOf != 0 {
		ts.Tasks[f.RerunOf].RerunTask = t.ID
	}
	if f.OnEndOf != 0 { // an on-end task inherits the ended task's age, so that it does not wait behind later tasks
		ended := ts.Tasks[f.OnEndOf]
		ended.OnEndTask = t.ID
		t.EligibleSince = ended.EligibleSince
	}

	ts.LastID = t.ID
	ts.index(t)
	ts.registerDependencies(t)
	if len(f.Spec.AfterEach) > 0 { // the task with the same index may have failed already
		ts.Unsatisfiable.add(t.ID)
	}
	ts.deferStart(t)
	ts.pools.countWaiting(t, 1)
	ts.Cluster.RecordDemand(p.Name, p.EffectiveRequest(f.Spec, f.Spec.Request))
	if !t.Gated() { // A gated task is on hold, or waits for its dependencies or its start time.
		ts.pools.enqueueArrival(t)
	}
}

// index adds a task to the indexes by ID, key and array.
func (ts *TaskStore) index(t *Task) {
	ts.Tasks[t.ID] = t
	ts.IDs = append(ts.IDs, t.ID)
	if t.Spec.IdempotencyKey != "" && (t.Array == 0 || t.Array == t.ID) { // An array's ID is that of its first task.
		ts.Keys[IdempotencyKey(t.Spec)] = t.ID
		t.hasKey = true
	}
	if t.Array == 0 {
		return
	}
	a := ts.Arrays[t.Array]
	if a == nil {
		a = &array{Size: t.Spec.Array.Size(), Limit: t.Spec.Array.Limit}
		ts.Arrays[t.Array] = a
	}
	a.Tasks = append(a.Tasks, t.ID)
	a.AnySucceeded = a.AnySucceeded || t.State == work.Succeeded
}

// IdempotencyKey returns a spec's key within its tenant.
func IdempotencyKey(s *work.Spec) string { return s.Tenant + "\x00" + s.IdempotencyKey }

// applyStateChanged moves a task to a new state and updates its run times and indexes. A Yielding task is stopping in
// order to be requeued, and a Parked task is suspended and gives up its GPUs.
//
// A task has four run-time totals. None includes the current run, which began at StartedAt:
//
//	PriorRunTime       all earlier run time, over all attempts
//	RunTimeBeforePark  the part of it that belongs to the current attempt
//	SavedRunTime       the part of it that checkpoints have preserved
//	UncountedRunTime   the part of it that no longer counts against the time limit
func (ts *TaskStore) applyStateChanged(f StateChanged) {
	t := ts.Tasks[f.Task]
	oldState := t.State
	t.EndReportedLate = 0
	if oldState == work.StateRunning && f.State != work.Parked && t.CurrentLease.Exit != nil && t.CurrentLease.Exit.Uncharged {
		t.EndReportedLate = ts.Now.Sub(t.endOfRun(ts.Now))
		ts.pools.refund(t)
	}
	// For a task that is being preempted or parked, the switch below adds the run time instead.
	if oldState == work.StateRunning && f.State != work.Yielding && f.State != work.Parked {
		ts.finishRun(t, f)
	}
	if f.State != work.StateRunning && f.State != work.Parked {
		ts.pools.clearUtilisation(t)
	}
	if f.State != work.StateRunning {
		t.PlannedRestart = nil
		t.Shadow = ShadowState{}
	}
	ts.pools.UpdateResizable(t, f.State == work.StateRunning)

	t.State = f.State
	t.Reason = f.Reason
	switch {
	case f.State == work.Queued:
		ts.requeue(t, oldState, f.Reason.Code)
	case f.State == work.StateRunning:
		t.ExpectedEnd = 0
		t.StartedAt = ts.Now
		t.AllocFailures = 0
		ts.leases.resetFailedMoves(t)
		ts.deadlines.setRunLimitTimer(t)
	case f.State == work.Yielding:
		t.SavedRunTime += t.savedWork(t.endOfRun(ts.Now))
		t.PriorRunTime += t.endOfRun(ts.Now).Sub(t.StartedAt)
		t.RunTimeBeforePark = 0
		if f.Reason.Code == work.Preempted || f.Reason.Code == work.Requeued {
			t.PreemptionCount++
		}
	case f.State == work.Parked:
		t.RunTimeBeforePark += ts.Now.Sub(t.StartedAt)
		t.PriorRunTime += ts.Now.Sub(t.StartedAt)
		ts.deadlines.setRunLimitTimer(t)
	case f.State.Terminal():
		t.Ended = ts.Now
		t.Window = nil // Discard its GPU usage samples.
		ts.Ended = append(ts.Ended, t.ID)
		if oldState == work.Queued {
			ts.pools.Withdraw(t)
			ts.pools.countWaiting(t, -1)
			t.Pool.Departures.add(ts.Now)
		}
		ts.leases.detach(t)
		if t.Array != 0 && t.State == work.Succeeded {
			ts.Arrays[t.Array].AnySucceeded = true
		}
		ts.notifyDependents(t)
		ts.trackEndHooks(t)
	}
}

// requeue returns a task to the queue. It keeps its previous position unless Task.LosesPosition says otherwise.
func (ts *TaskStore) requeue(t *Task, oldState work.State, code work.Code) {
	if code != work.Resized && code != work.Migrated && t.SizePinnedBy == "" { // back to the submitted size
		t.ResizedRequest = nil
	}
	t.RunTimeBeforePark = 0
	t.DeclaredFinished = false
	ts.avoidFailedHosts(t, code)
	if oldState == work.Starting && IsAllocFailure(code) {
		t.AllocFailures++
	}
	if oldState != work.Starting {
		t.RestartReason = t.Reason
		ts.recordAttempt(t)
	}
	if code == work.Retried {
		t.RetryCount++
	}
	if code == work.TimeLimitReached {
		t.TimeoutRequeueCount++
	}
	if t.renewsLimit(code) {
		t.UncountedRunTime = t.PriorRunTime
		t.SavedRunTime = 0 // predictions are capped by the time limit, so they are reset with it
	}
	ts.pools.requeue(t)
	ts.leases.detach(t)
}

// finishRun adds a finished run to the task's total and trains the run-time predictor.
func (ts *TaskStore) finishRun(t *Task, f StateChanged) {
	ran := t.endOfRun(ts.Now).Sub(t.StartedAt)
	// A model worker's life says nothing about jobs. Releases that had no floor learned from it all the same.
	if (f.State == work.Succeeded || f.State == work.Failed) && !t.Spec.IsExternalLease() && t.OnEndOf == 0 &&
		(t.Pool.Floor == nil || !t.IsModelWorker()) {
		ts.predictor.Forecast.Learn(t.forecastJob(), t.Prediction, t.SavedRunTime+t.RunTimeBeforePark+ran)
	}
	t.PriorRunTime += ran
}

// applyWarned records the idle or run-time deadline that a task was warned of, and sets the timer that enforces it.
func (ts *TaskStore) applyWarned(f Warned) {
	t := ts.Tasks[f.Task]
	if f.ForBooking { // It must not extend the time limit.
		return
	}
	if f.Reason.Code == work.Idle {
		t.AnnouncedDeadlines.IdleDeadline = f.At
		ts.Timers.Add(f.At, timer.Idle, t.owner())
		return
	}
	t.AnnouncedDeadlines.RunDeadline = f.At
	ts.Timers.Add(f.At, timer.RunLimit, t.owner())
}

func (ts *TaskStore) applyTerminalAttached(f TerminalAttached) {
	t := ts.Tasks[f.Task]
	t.DetachedAt = ts.Now
	if f.Attached {
		t.DetachedAt = 0
	}
	if t.IsIdle() {
		ts.deadlines.setIdleTimers(t)
	}
}

// ApplyFaulted counts a GPU fault against its task, if that is still known.
func (ts *TaskStore) ApplyFaulted(f Faulted) {
	t := ts.Tasks[f.Owner.Task]
	if t == nil {
		return
	}
	t.Faults++
	t.Fault = new(f.Record())
	if f.Reason != nil {
		t.Reason = *f.Reason
	}
}

// applyPurged drops ended tasks, which are listed in the order in which they ended.
func (ts *TaskStore) applyPurged(f TasksPurged) {
	ids := f.Tasks
	arrays := map[work.TaskID]bool{}
	for _, id := range ids {
		t := ts.Tasks[id]
		if !f.OnRequest {
			ts.notePurged(t.Tenant(), t.Ended)
		}
		if t.hasKey {
			delete(ts.Keys, IdempotencyKey(t.Spec))
		}
		if t.Array != 0 {
			arrays[t.Array] = true
		}
		delete(ts.Tasks, id)
	}
	for first := range arrays { // map order is irrelevant: the iterations are independent
		a := ts.Arrays[first]
		a.Tasks = slices.DeleteFunc(a.Tasks, func(id work.TaskID) bool { return ts.Tasks[id] == nil })
		if len(a.Tasks) == 0 {
			delete(ts.Arrays, first)
		}
	}
	if len(ts.IDs) > 2*len(ts.Tasks) { // Compact ids only once most of them are purged.
		ts.IDs = slices.DeleteFunc(ts.IDs, func(id work.TaskID) bool { return ts.Tasks[id] == nil })
	}
	// Both lists are in the same order, so one scan consumes ids from the front.
	ts.Ended = slices.DeleteFunc(ts.Ended, func(id work.TaskID) bool {
		purged := len(ids) > 0 && id == ids[0]
		if purged {
			ids = ids[1:]
		}
		return purged
	})
	if len(ids) > 0 {
		panic(fmt.Sprintf("task %d is forgotten and had not ended, or not in this order", ids[0]))
	}
}

// Retained yields the tasks with these IDs, skipping those that were purged.
func (ts *TaskStore) Retained(ids iter.Seq2[int, work.TaskID]) iter.Seq[*Task] {
	return func(yield func(*Task) bool) {
		for _, id := range ids {
			if t := ts.Tasks[id]; t != nil && !yield(t) {
				return
			}
		}
	}
}

// Restore adds the tasks of a snapshot. The pools must be restored first.
func (ts *TaskStore) Restore(s Snapshot) {
	ts.LastID = s.LastID
	ts.Ended = s.Ended
	maps.Copy(ts.TenantsBegan, s.TenantsBegan)
	for _, t := range s.Tasks {
		t.Pool = ts.pools.ByName[t.Spec.Pool]
		ts.index(t)
	}
	ts.restorePurgedUntil(s)
	for _, id := range s.Ended {
		ts.trackEndHooks(ts.Tasks[id])
	}
	for _, t := range s.Tasks {
		if !t.IsQueued() {
			continue
		}
		ts.registerDependencies(t)
		ts.setBeginTimer(t)
		ts.pools.countWaiting(t, 1)
		if !t.Gated() {
			ts.pools.insert(t)
			ts.pools.StartTTL(t)
			ts.deadlines.setBackoffTimer(t)
		}
	}
}

// Check verifies that each task is queued or has a lease exactly when its state says so.
func (ts *TaskStore) Check() error {
	waiting := map[work.TaskID]bool{}
	for _, p := range ts.pools.All {
		for l := range p.Queue.AllSubQueues() { // map order is irrelevant: a set
			for _, x := range l.Items() {
				waiting[x.ID] = true
			}
		}
	}
	for _, t := range ts.SortedTasks() {
		hasLease := t.CurrentLease != nil
		belongsInQueue := t.Eligible() || (t.HasFinishedParking() && t.WakeRequested)
		needsLease := t.State == work.Starting || t.IsRunning() || t.State == work.Yielding || t.IsParked()
		switch {
		case belongsInQueue != waiting[t.ID]:
			return fmt.Errorf("task %d is %s, queued: %v", t.ID, t.State, waiting[t.ID])
		case hasLease != needsLease:
			return fmt.Errorf("task %d is %s, with a lease: %v", t.ID, t.State, hasLease)
		case t.WebhookPending() != ts.Webhooks[t.ID]:
			return fmt.Errorf("task %d is %s, and its webhook is listed as pending: %v", t.ID, t.State, ts.Webhooks[t.ID])
		case t.TimeoutRequeueCount > t.Spec.TimeoutRequeues:
			return fmt.Errorf("task %d was requeued at its time limit %d times, of %d", t.ID, t.TimeoutRequeueCount, t.Spec.TimeoutRequeues)
		case t.InQueue != waiting[t.ID]:
			return fmt.Errorf("task %d says that it is queued: %v", t.ID, t.InQueue)
		}
	}
	return nil
}
