package state

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// array is the bookkeeping of a job array. Its tasks have consecutive IDs, and the first task's ID names the array.
type array struct {
	Tasks   []work.TaskID // the tasks that are still retained, in order
	Size    int           // tasks submitted, including those that are no longer retained
	Limit   int           // maximum running tasks; 0 means unlimited
	Running int           // tasks with a lease
	Waiting int           // queued tasks; counted only if there is a limit

	AnySucceeded bool
}

// FreeSlots is how many more tasks an array with a limit may start now.
func (a *array) FreeSlots() int { return max(a.Limit-a.Running, 0) }

// Dependencies lists the tasks that must end before t starts, with arrays expanded.
func (ts *TaskStore) Dependencies(t *Task) (out []work.TaskID) {
	for _, id := range slices.Concat(t.Spec.After, t.Spec.AfterAny, t.Spec.AfterFailure) {
		out = append(out, ts.Arrays.Members(t.Spec, id)...)
	}
	for _, id := range t.Spec.AfterEach {
		out = append(out, ts.Counterparts(t, id)...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Counterparts returns the task of array id that has the same index as t, like Slurm's aftercorr. If there is none, it
// returns all tasks of the array, or id itself if that is not an array.
func (ts *TaskStore) Counterparts(t *Task, id work.TaskID) []work.TaskID {
	if a := ts.Arrays[id]; a != nil && t.Array != 0 {
		if i, found := ts.Tasks[a.Tasks[0]].Spec.Array.Position(t.Index); found {
			return []work.TaskID{id + work.TaskID(i)}
		}
	}
	return ts.Arrays.Members(t.Spec, id)
}

// UnmetDependency explains a dependency of t that can no longer be met, if there is one.
func (ts *TaskStore) UnmetDependency(t *Task) (work.Reason, bool) {
	if id := ts.unwantedSuccess(t.Spec); id != 0 {
		return work.DependencyFailed.Reasonf("it was to run if task %d failed, and that succeeded", id), true
	}
	for _, id := range ts.Dependencies(t) {
		if o := ts.Tasks[id]; o != nil && o.HasEnded() && o.State != work.Succeeded && ts.mustSucceed(t, o) {
			return work.DependencyFailed.Reasonf("its dependency, task %d, is %s: %s", id, o.State, o.Reason.Msg), true
		}
	}
	return work.Reason{}, false
}

// unwantedSuccess returns a dependency that had to fail and is known to have succeeded, or 0. If it is an array, all of
// its tasks must have.
func (ts *TaskStore) unwantedSuccess(s *work.Spec) work.TaskID {
next:
	for _, id := range s.AfterFailure {
		if a := ts.Arrays[id]; a != nil && len(a.Tasks) < a.Size { // The results of purged tasks are unknown.
			continue
		}
		for _, member := range slices.Backward(ts.Arrays.Members(s, id)) { // later tasks are more likely to be unfinished
			if o := ts.Tasks[member]; o == nil || o.State != work.Succeeded {
				continue next
			}
		}
		return id
	}
	return 0
}

// registerDependencies counts the task's unfinished dependencies and subscribes it to them.
func (ts *TaskStore) registerDependencies(t *Task) {
	t.PendingDependencies = 0
	for _, id := range ts.Dependencies(t) {
		if o := ts.Tasks[id]; o != nil && !o.HasEnded() {
			t.PendingDependencies++
			ts.Dependents[id] = append(ts.Dependents[id], t.ID)
		}
	}
}

// notifyDependents updates the queued tasks that wait for t, which has ended, and marks those that can now never start.
func (ts *TaskStore) notifyDependents(t *Task) {
	for _, id := range ts.Dependents[t.ID] {
		dependent := ts.Tasks[id]
		if dependent == nil || !dependent.IsQueued() {
			continue
		}
		succeeded := t.State == work.Succeeded
		if !succeeded && ts.mustSucceed(dependent, t) || // It needed t to succeed.
			succeeded && ts.unwantedSuccess(dependent.Spec) != 0 { // It needed a failure.
			ts.Unsatisfiable.add(id)
		}
		dependent.PendingDependencies--
		ts.UpdateGate(dependent)
	}
	delete(ts.Dependents, t.ID)
}

// mustSucceed reports whether dependent requires t to succeed, not only to end.
func (ts *TaskStore) mustSucceed(dependent, t *Task) bool {
	matches := func(id work.TaskID) bool {
		return id == t.ID || id == t.Array && !slices.Contains(dependent.Spec.AfterSingle, id)
	}
	corresponds := func(id work.TaskID) bool { return matches(id) && slices.Contains(ts.Counterparts(dependent, id), t.ID) }
	return slices.ContainsFunc(dependent.Spec.After, matches) || slices.ContainsFunc(dependent.Spec.AfterEach, corresponds)
}

// UpdateGate removes a task from the queue while it is gated (held, deferred or waiting for dependencies), and enqueues
// it once it is not. Its age in the queue then counts from now.
func (ts *TaskStore) UpdateGate(t *Task) {
	switch {
	case t.Gated():
		ts.pools.Withdraw(t)
	case !t.InQueue:
		t.EligibleSince = ts.Now
		ts.pools.enqueueArrival(t)
	}
}

// ValidateDependencies rejects dependencies that are unknown, another tenant's, or already failed.
func (ts *TaskStore) ValidateDependencies(s *work.Spec) error {
	for _, id := range s.Dependencies() {
		o := ts.Tasks[id]
		if o == nil || o.Tenant() != s.Tenant {
			return dependencyError(work.CodeNotFound, "dependency task %d not found; ended tasks are retained only for a while", id)
		}
	}
	if id := ts.unwantedSuccess(s); id != 0 {
		return dependencyError(work.CodeConflict, "dependency task %d has already succeeded: use after-any to run regardless", id)
	}
	for _, id := range slices.Concat(s.After, s.AfterEach) {
		if a := ts.Arrays[id]; a != nil && len(a.Tasks) < a.Size { // Earlier releases dropped the tasks of an array one by one.
			return work.Conflictf(
				"%d tasks of array %d ended too long ago to know whether they succeeded: use after-any to run regardless",
				a.Size-len(a.Tasks), id)
		}
	}
	for _, id := range s.After {
		for _, id := range ts.Arrays.Members(s, id) {
			if o := ts.Tasks[id]; o != nil && o.HasEnded() && o.State != work.Succeeded {
				return dependencyError(work.CodeConflict,
					"dependency task %d has already ended in state %s: use after-any to run regardless", id, o.State)
			}
		}
	}
	return nil
}

func dependencyError(code work.Code, format string, args ...any) error {
	return &work.Error{Code: code, Msg: fmt.Sprintf(format, args...), Field: work.FieldDependencies}
}
