package query

import (
	"cmp"
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TaskStatus is a summary of a task that is cheap to query.
type TaskStatus struct {
	ID             work.TaskID
	Spec           *work.Spec // immutable; nil if the task is unknown
	Purged         bool       // it has ended and is no longer retained
	State          work.State
	Epoch          uint32 // increases with each new allocation
	ProcessEpoch   uint32 // the epoch at which its processes started; resuming a suspended task changes only Epoch
	HasRun         bool
	Suspended      bool
	HoldsResources bool
	MemberPhases   []engine.Phase // nil unless it holds resources and is not being stopped
}

// Pending reports whether the task is queued or starting.
func (t TaskStatus) Pending() bool { return t.State == work.Queued || t.State == work.Starting }

// HasEnded reports whether the task has ended, whether or not it is still retained.
func (t TaskStatus) HasEnded() bool { return t.Purged || t.State.Terminal() }

// EndedTasks lists the retained tasks that have ended.
func (r Reader) EndedTasks(scope Scope) (tasks []TaskStatus) {
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksAfter(0) {
		if t.HasEnded() && scope.includesTask(t) {
			tasks = append(tasks, statusOf(t))
		}
	}
	return tasks
}

// Status returns the status of a task, whether or not it exists.
func (r Reader) Status(id work.TaskID) TaskStatus {
	st := r.lock()
	defer st.Unlock()
	if t := st.Task(id); t != nil {
		return statusOf(t)
	}
	return TaskStatus{Purged: id <= st.LastTask()} // IDs are issued in sequence.
}

func statusOf(t *engine.Task) TaskStatus {
	l := t.Lease()
	out := TaskStatus{
		ID:             t.ID,
		Spec:           t.Spec,
		State:          t.State,
		Epoch:          t.Epoch,
		ProcessEpoch:   t.ProcessEpoch(),
		HasRun:         t.StartedAt != 0,
		Suspended:      t.Suspended(),
		HoldsResources: l != nil,
	}
	if l != nil && !l.Closing {
		for _, p := range l.Parts {
			out.MemberPhases = append(out.MemberPhases, p.Phase)
		}
	}
	return out
}

// TaskNotFound is the error for a task that is unknown or hidden. Callers cannot distinguish the two.
func TaskNotFound(id work.TaskID) error {
	return work.NotFoundf("task %d not found; ended tasks are retained for a limited time", id)
}

// findTask is the lookup of a task that a caller names. Another tenant's task is not found, which scripts rely on. If
// the caller can list it, the message says whose it is.
func (st *State) findTask(scope Scope, id work.TaskID) (*engine.Task, error) {
	switch t := st.Task(id); {
	case t == nil:
	case scope.includesTask(t):
		return t, nil
	case scope.WholeQueue && !t.HasEnded():
		return nil, work.NotFoundf("task %d belongs to %s and is %s: only its tenant or an admin may read or change it; "+
			"gpupool ps --everyone shows its size, place and times", id, t.Tenant(), t.State)
	}
	if scope.Revoked {
		return nil, work.NotFoundf("task %d not found: the token that submitted task %d was revoked, so it sees only itself", id, scope.OnlyTask)
	}
	if scope.OnlyTask != 0 {
		return nil, work.NotFoundf("task %d not found among those that task %d may see: it runs as nobody, so it sees only itself and "+
			"the tasks that it has submitted; give it a token with --secret GPUPOOL_TOKEN", id, scope.OnlyTask)
	}
	return nil, TaskNotFound(id)
}

// TokensOfTasks returns the IDs of the tokens that have unfinished tasks.
func (r Reader) TokensOfTasks() map[string]bool {
	st := r.lock()
	defer st.Unlock()
	ids := map[string]bool{}
	for t := range st.TasksAfter(0) {
		if !t.HasEnded() {
			ids[t.Spec.ByToken] = true
		}
	}
	return ids
}

// StatusFor returns the status of a task that a caller names.
func (r Reader) StatusFor(scope Scope, id work.TaskID) (TaskStatus, error) {
	st := r.lock()
	defer st.Unlock()
	t, err := st.findTask(scope, id)
	if err != nil {
		return TaskStatus{}, err
	}
	return statusOf(t), nil
}

// Task returns a task. For a queued one it estimates the start, which costs a pass over the pool.
func (r Reader) Task(scope Scope, id work.TaskID) (apitype.Task, error) {
	st := r.lock()
	defer st.Unlock()
	t, err := st.findTask(scope, id)
	if err != nil {
		return apitype.Task{}, err
	}
	out := st.taskWithReason(t, scope.viewer())
	if t.Eligible() {
		setExpectedStart(&out, st.EstimateStarts(t.Spec.Pool)[id])
	}
	return out, nil
}

// Submitted is a new task as it was right after its commit.
type Submitted struct {
	Task  apitype.Task
	Lease apitype.Lease // set only for an external lease
	Err   error         // the task has ended and is no longer retained

	Models engine.ModelSupply // what the task leaves to the models of its pool
}

// Submitted describes a new task, without a start estimate. The caller holds the lock.
func (st *State) Submitted(id work.TaskID) Submitted {
	t := st.Task(id)
	if t == nil {
		return Submitted{Err: TaskNotFound(id)}
	}
	out := Submitted{Task: st.submittedTask(t), Models: st.ModelSupplyBeside(t)}
	if t.Spec.IsExternalLease() {
		out.Lease = st.leaseToAPI(t)
		out.Lease.Reason = out.Task.Reason
	}
	return out
}

// submittedTask converts a new task. For an array, it reports whether any task that was placed immediately is on a
// borrowed GPU.
func (st *State) submittedTask(first *engine.Task) apitype.Task {
	out := st.taskWithReason(first, engine.Viewer{Role: work.RoleTenant})
	out.Notice = cmp.Or(st.DescribeEffectOnModels(first), st.DescribeLoneFraction(first))
	for t := range st.TasksAfter(first.ID) {
		if out.Borrowed != "" || t.Array != first.ID || t.Lease() == nil {
			break
		}
		if why := st.DescribeBorrowing(t); why != "" {
			out.Borrowed = fmt.Sprintf("index %d: %s", t.Index, why)
		}
	}
	return out
}

// taskWithReason converts a task, and adds the reason why it is queued, or has not woken yet.
func (st *State) taskWithReason(t *engine.Task, reader engine.Viewer) apitype.Task {
	out := st.taskToAPI(t)
	if t.IsQueued() || t.IsParked() && t.WakeRequested {
		out.Reason = reasonToAPI(st.ReasonFor(t, reader))
	}
	out.Borrowed, out.Interruption = st.DescribeBorrowing(t), st.interruptionOf(t)
	return out
}

// UnfinishedOfArray returns the unfinished tasks of the array that a task belongs to. It fails if there are none.
func (r Reader) UnfinishedOfArray(scope Scope, id work.TaskID) (queued, others []work.TaskID, err error) {
	st := r.lock()
	defer st.Unlock()
	t, err := st.findTask(scope, id)
	if err != nil {
		return nil, nil, err
	}
	if t.Array == 0 {
		return nil, nil, work.Invalidf("task %d is not part of an array: cancel it individually", id)
	}
	for i := range t.Spec.Array.Size() { // The tasks of an array have consecutive IDs, starting at t.Array.
		switch x := st.Task(t.Array + work.TaskID(i)); {
		case x == nil || x.HasEnded(): // It has ended, and may have been purged.
		case x.IsQueued():
			queued = append(queued, x.ID)
		default:
			others = append(others, x.ID)
		}
	}
	if len(queued)+len(others) == 0 {
		return nil, nil, work.Conflictf("all tasks of array %d have already ended", t.Array)
	}
	return queued, others, nil
}

// PlanRerun returns the event that resubmits an ended task, or the failed tasks of its array.
func (r Reader) PlanRerun(id work.TaskID, wholeArray bool) (engine.Rerun, error) {
	st := r.lock()
	defer st.Unlock()
	if t := st.Task(id); t != nil {
		return st.PlanRerun(t, wholeArray)
	}
	return engine.Rerun{}, TaskNotFound(id)
}

// CheckPriority fails if a spec's tenant may not use its priority.
func (r Reader) CheckPriority(spec *work.Spec) error {
	st := r.lock()
	defer st.Unlock()
	return st.CheckPriority(spec)
}

// Counts returns the number of tasks that were ever submitted, and of those that hold resources now.
func (r Reader) Counts() (submitted, leased int) {
	st := r.lock()
	defer st.Unlock()
	return int(st.LastTask()), len(st.Leases())
}
