package control

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A rerun submits a new task with the spec of an ended task. The two are linked, so that the same work is not queued
// twice, and so that reruns of dependent tasks wait for the new task.

// maxRerunList bounds the list of indices of one rerun, in bytes: work.ParseArray has a limit.
const maxRerunList = 1000

// Rerun is the event that submits new tasks in place of ended ones. Build it with PlanRerun. The reply is Output.Task.
type Rerun struct {
	Spec     work.Spec
	Replaces []work.TaskID // the ended tasks, in the order of the new ones
	Omitted  int           // failed and expired tasks of the array that did not fit into this rerun
	Own      []OwnSettings // of each new task, in place of those of Spec; may be nil
}

// OwnSettings are those in which the tasks of an array can differ, because they were changed after its submission.
type OwnSettings struct {
	MaxRuntime time.Duration
	MinRuntime time.Duration
	Priority   work.Priority
}

// ownSettings returns what a task's rerun keeps. An operator's exemption from the pool's limit does not carry over.
func ownSettings(s *work.Spec) OwnSettings {
	if s.RuntimeLimitExempt {
		return OwnSettings{Priority: s.Priority}
	}
	return OwnSettings{s.MaxRuntime, s.MinRuntime, s.Priority}
}

// applyTo returns s if it has these settings, and otherwise a copy that does.
func (o OwnSettings) applyTo(s *work.Spec) *work.Spec {
	if o != ownSettings(s) {
		s = new(*s)
		s.MaxRuntime, s.MinRuntime, s.Priority = o.MaxRuntime, o.MinRuntime, o.Priority
	}
	return s
}

// Rerun submits the tasks that replace ended ones.
func (ad *Admission) Rerun(ev Rerun) error {
	size := 1
	if ev.Spec.Array != nil {
		size = ev.Spec.Array.Size()
	}
	if size != len(ev.Replaces) || ev.Own != nil && size != len(ev.Own) {
		return work.Invalidf("a rerun of %d tasks submits %d: the numbers must match", len(ev.Replaces), size)
	}
	for _, id := range ev.Replaces {
		if t := ad.Tasks[id]; t == nil || !t.HasEnded() || ad.Tasks[t.RerunTask] != nil {
			return work.Conflictf("task %d was just rerun or is no longer retained: see gpupool show %d", id, id)
		}
	}
	// The rerun keeps its time limit. If it has none, its user may have asked for the maximum.
	ad.AddDefaults(&ev.Spec, true /* statesTimeLimit */)
	if p := ad.pools.ByName[ev.Spec.Pool]; p != nil {
		// The pool's limit may have been lowered since. A task that was extended beyond it must not hold up its array.
		ev.Own = slices.Clone(ev.Own)
		for i, own := range ev.Own {
			if s := own.applyTo(&ev.Spec); p.ValidateTimeLimit(s) != nil {
				ev.Own[i].MaxRuntime = p.TimeLimit(s).MaxRun
				ev.Own[i].MinRuntime = min(own.MinRuntime, ev.Own[i].MaxRuntime)
			}
		}
	}
	return ad.Submit(&ev.Spec, &ev)
}

// NewestRerun is the last task that was submitted in place of t, or t itself.
func (ad *Admission) NewestRerun(t *state.Task) *state.Task {
	for ad.Tasks[t.RerunTask] != nil {
		t = ad.Tasks[t.RerunTask]
	}
	return t
}

// PlanRerun prepares the resubmission of an ended task. With wholeArray it includes all failed and expired tasks of its
// job array. They keep their indices and OwnSettings, and the array's limit on how many run at once.
func (ad *Admission) PlanRerun(t *state.Task, wholeArray bool) (Rerun, error) {
	switch {
	case t.Spec.IsExternalLease():
		return Rerun{}, work.Conflictf("task %d is a lease and has no command to rerun: request a new lease", t.ID)
	case t.Spec.AdoptedWorkload != "":
		return Rerun{}, work.Conflictf("task %d represents Kubernetes pods: recreate their Job or pod", t.ID)
	case t.Spec.ReadsClientInput():
		return Rerun{}, work.Conflictf(
			"task %d read from a terminal or a pipe, and that input is not kept: start it again with gpupool run", t.ID)
	}
	tasks, err := ad.rerunnable(t, wholeArray && t.Array != 0)
	if err != nil {
		return Rerun{}, err
	}

	ev := Rerun{Spec: *tasks[0].Spec}
	s := &ev.Spec
	if s.Array != nil {
		// A task that was moved while it was queued belongs in another array.
		all := len(tasks)
		tasks = slices.DeleteFunc(tasks, func(x *state.Task) bool {
			return x.Spec.Pool != s.Pool || !slices.Equal(x.Spec.Request.Models, s.Request.Models)
		})
		list, n := indexList(tasks)
		a, err := work.ParseArray(list)
		if err != nil {
			return Rerun{}, err
		}
		a.Limit = s.Array.Limit
		s.Array = &a
		ev.Omitted = all - n
		tasks = tasks[:n]
	}
	for _, x := range tasks {
		ev.Replaces = append(ev.Replaces, x.ID)
		ev.Own = append(ev.Own, ownSettings(x.Spec))
	}

	// Clear what applied only to the original submission, such as its idempotency key.
	s.IdempotencyKey = ""
	s.Trace = ""
	s.Hold = false
	s.TTL = cmp.Or(s.TTL, -1) // A stored 0 means no TTL, but a submission says that with -1; 0 would get the pool's default.
	s.Begin = 0
	s.Scripts = nil
	if s.Deadline <= ad.Now {
		s.Deadline = 0
	}
	s.RuntimeLimitExempt = false
	for _, own := range ev.Own { // Only if the shortest exceeds the pool's limit is the rerun refused.
		s.MaxRuntime, s.MinRuntime = min(s.MaxRuntime, own.MaxRuntime), min(s.MinRuntime, own.MinRuntime)
	}

	if failed := ad.remapAllDependencies(tasks, s); failed != nil {
		return Rerun{}, work.Conflictf(
			"task %d depends on task %d, which is %s: rerun that one first (gpupool task rerun %d)",
			t.ID, failed.ID, failed.State, failed.ID)
	}
	return ev, nil
}

// remapAllDependencies points the dependencies of s, a rerun of tasks, to their own reruns. It returns one that had to
// succeed and did not, or nil.
func (ad *Admission) remapAllDependencies(tasks []*state.Task, s *work.Spec) *state.Task {
	// These two kinds of dependency do not require success, so a failed one is no obstacle.
	s.AfterSingle = nil
	s.AfterAny, _ = ad.remapDependencies(tasks[0].Spec, s, s.AfterAny)
	s.AfterFailure, _ = ad.remapDependencies(tasks[0].Spec, s, s.AfterFailure)
	var failed, failedEach *state.Task
	s.After, failed = ad.remapDependencies(tasks[0].Spec, s, s.After)
	s.AfterEach, failedEach = ad.remapIndexDependencies(tasks)
	return cmp.Or(failed, failedEach)
}

// rerunnable lists the ended tasks to submit again, by index.
func (ad *Admission) rerunnable(t *state.Task, wholeArray bool) (out []*state.Task, err error) {
	if !wholeArray {
		switch x := ad.NewestRerun(t); {
		case x.HasEnded():
			return []*state.Task{x}, nil
		case x != t:
			return nil, work.Conflictf("task %d was already rerun as task %d, which is %s: wait for it, or cancel it",
				t.ID, x.ID, x.State)
		}
		return nil, work.Conflictf(
			"task %d is %s: only a task that has ended can be rerun; gpupool task requeue restarts a running one",
			t.ID, t.State)
	}
	for _, id := range ad.Arrays[t.Array].Tasks {
		if x := ad.NewestRerun(ad.Tasks[id]); x.AwaitsRerun() {
			out = append(out, x)
		}
	}
	if len(out) == 0 {
		return nil, work.Conflictf(
			"array %d has no failed or expired task that is not being rerun: to rerun another one, name it, as in %d[%d]",
			t.Array, t.Array, t.Index)
	}
	return out, nil
}

// indexList writes the indices of the first n tasks as ranges, "1-3,7", with n as large as fits.
func indexList(tasks []*state.Task) (list string, n int) {
	for n < len(tasks) && len(list) < maxRerunList-len(",2147483647-2147483647") {
		first := tasks[n].Index
		last := first
		for n++; n < len(tasks) && tasks[n].Index == last+1; n++ {
			last++
		}
		list += "," + strconv.Itoa(first)
		if last > first {
			list += "-" + strconv.Itoa(last)
		}
	}
	return list[1:], n // Drop the leading comma.
}

// remapDependencies translates dependencies for a rerun: those that have ended are dropped, and those that are being
// rerun are replaced by their reruns. failed is a dependency that ended without success, if there is one.
func (ad *Admission) remapDependencies(old, rerun *work.Spec, after []work.TaskID) (out []work.TaskID, failed *state.Task) {
	for _, id := range after {
		ids := ad.Arrays.Members(old, id)
		noneRerun := !slices.ContainsFunc(ids, func(id work.TaskID) bool { return ad.Tasks[id] != nil && ad.Tasks[id].RerunTask != 0 })
		for _, member := range ids {
			t := ad.Tasks[member]
			if t == nil {
				continue
			}
			switch x := ad.NewestRerun(t); {
			case x.State == work.Succeeded: // There is nothing left to wait for.
			case x.HasEnded():
				failed = cmp.Or(failed, x)
			case len(ids) == 1 || !noneRerun && x == t: // Depend on this task alone, since the rest of its array may fail.
				out = append(out, x.ID)
				if x.ID == x.Array {
					rerun.AfterSingle = append(rerun.AfterSingle, x.ID)
				}
			case noneRerun: // Keep the original dependency, which may be a whole array.
				out = append(out, id)
			default: // Depend on the rerun, or on its array if it has one.
				out = append(out, cmp.Or(x.Array, x.ID))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out), failed
}

// remapIndexDependencies is remapDependencies for AfterEach, where each task depends on the task with the same index in
// another array. Reruns keep their indices, so the result lists array IDs.
func (ad *Admission) remapIndexDependencies(tasks []*state.Task) (out []work.TaskID, failed *state.Task) {
	for _, t := range tasks {
		for _, id := range t.Spec.AfterEach {
			for _, member := range ad.TaskStore.Counterparts(t, id) {
				if ad.Tasks[member] == nil {
					continue
				}
				switch x := ad.NewestRerun(ad.Tasks[member]); {
				case !x.HasEnded():
					out = append(out, cmp.Or(x.Array, x.ID))
				case x.State != work.Succeeded:
					failed = cmp.Or(failed, x)
				}
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out), failed
}
