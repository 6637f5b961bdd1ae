package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// mayRerun reports whether the caller could rerun a task without supplying a directory and an environment.
func (s *taskAPI) mayRerun(ctx context.Context, id work.TaskID) bool {
	if _, err := s.rerunnableTask(ctx, id); err != nil {
		return false
	}
	ev, err := s.Loop.PlanRerun(id, false /* wholeArray */)
	if err == nil {
		_, err = s.Secrets.Shell(ev.Spec.Tenant, ev.Spec.ShellEnvName)
	}
	return err == nil
}

// rerunnableTask returns a task that the caller has the rights to rerun. The new task gets the old one's Unix user and
// environment, so the caller needs the same access as for exec.
func (s *taskAPI) rerunnableTask(ctx context.Context, id work.TaskID) (query.TaskStatus, error) {
	t, err := s.accessibleTask(ctx, id)
	if err != nil {
		return t, err
	}
	return t, s.checkMayEnter(callerFrom(ctx), t)
}

// dropForbiddenPriorities gives the array's priority to the tasks that an operator has raised, unless the caller may raise
// them too. They would otherwise keep the whole array from being rerun.
func (s *taskAPI) dropForbiddenPriorities(c caller, ev *engine.Rerun) {
	raised := ev.Spec
	raised.Priority = work.High
	if c.seesAllTenants() || s.Loop.CheckPriority(&raised) == nil {
		return
	}
	for i := range ev.Own {
		if ev.Own[i].Priority == work.High {
			ev.Own[i].Priority = ev.Spec.Priority
		}
	}
}

// rerunTask submits an ended task again.
func (s *taskAPI) rerunTask(ctx context.Context, in *struct {
	IDPath
	TraceHeader
	Array bool `query:"array" doc:"All failed and expired tasks of its array, if it is in one"`
	Body  *apitype.RerunSpec
}) (*response[apitype.Rerun], error) {
	t, err := s.rerunnableTask(ctx, in.ID)
	if err != nil {
		return nil, err
	}
	ev, err := s.Loop.PlanRerun(t.ID, in.Array)
	if err != nil {
		return nil, err
	}
	ev.Spec.Trace = in.trace()
	if callerFrom(ctx).Role != asAdmin { // These choose its Unix user, which must stay the same whichever admin reruns it.
		ev.Spec.ByOwner, ev.Spec.ByAdmin = false, false
	}
	ev.Spec.ByToken, ev.Spec.ByPerson = callerFrom(ctx).token(), s.personOf(callerFrom(ctx))
	s.dropForbiddenPriorities(callerFrom(ctx), &ev)
	if err := s.checkAdmission(callerFrom(ctx), &ev.Spec); err != nil {
		return nil, err
	}
	if err := s.RequireGroups(ctx, ev.Spec.Tenant); err != nil {
		return nil, err
	}
	out := apitype.Rerun{
		Of:   query.IDs(ev.Replaces), // the ended tasks that are rerun
		Left: ev.Omitted,             // how many tasks of the array did not fit into this rerun
	}
	// If the saved working directory and environment of the submitting shell are gone, the task's owner may supply new
	// ones.
	if _, readErr := s.Secrets.Shell(ev.Spec.Tenant, ev.Spec.ShellEnvName); readErr != nil {
		if in.Body == nil || in.Body.Shell == nil || !s.submitsAs(callerFrom(ctx), &ev.Spec) {
			return nil, work.Conflictf("the directory and environment of task %d are no longer stored: "+
				"its owner can rerun it from a shell on the server, or submit it again with gpupool run", in.ID)
		}
		if _, err := s.storeSubmitEnv(ctx, &ev.Spec, in.Body.Shell); err != nil {
			return nil, err
		}
		out.NewShell = true
	}
	submitted, err := s.enqueue(ctx, &ev.Spec, ev)
	out.Task = submitted.Task
	return created(out, "/v1/tasks/", out.Task.ID), err
}
