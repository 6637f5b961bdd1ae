package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// actionRoutes registers the operations that control an existing task.
func (s *taskAPI) actionRoutes(g group) {
	register(g, op{
		id:      "resize-task",
		route:   "POST /v1/tasks/{id}/resize",
		summary: "Resize a task, in place if possible, otherwise by a restart if the task allows that",
	}, s.resizeTask)
	register(g, op{
		id:      "change-task",
		route:   "POST /v1/tasks/{id}/change",
		summary: "Change a queued task's priority, TTL, start time, time limit, kind of GPU or partition, or a running task's time limit",
	}, s.changeTask)
	register(g, op{
		id:      "rerun-task",
		route:   "POST /v1/tasks/{id}/rerun",
		status:  201,
		summary: "Submit an ended task again, or the failed and expired tasks of an array",
	}, s.rerunTask)
	register(g, op{
		id:      "release-task",
		route:   "POST /v1/tasks/{id}/release",
		summary: "Release a held task, or adopt one whose token was revoked",
	}, s.releaseTask)
	for _, a := range []struct {
		name, summary string
		event         func(id work.TaskID, by string) engine.Event
	}{
		{"hold", "Hold a queued task until it is released", func(id work.TaskID, by string) engine.Event { return engine.Hold{Task: id, On: true, By: by} }},
		{"checkpoint", "Record that a running task has written a checkpoint",
			func(id work.TaskID, _ string) engine.Event { return engine.Checkpoint{Task: id} }},
		{"finish", "Record that a running task is complete: if preempted, it succeeds instead of being requeued",
			func(id work.TaskID, _ string) engine.Event { return engine.DeclareFinished{Task: id} }},
		{"park", "Suspend a running task and lend its GPUs, until it is woken", func(id work.TaskID, by string) engine.Event { return engine.Park{Task: id, By: by} }},
		{"wake", "Resume a parked task as soon as its host has GPUs, or reset a running task's idle timer",
			func(id work.TaskID, by string) engine.Event { return engine.Wake{Task: id, By: by} }},
		{"preempt", "Preempt a running task and requeue it", func(id work.TaskID, by string) engine.Event { return engine.Requeue{Task: id, By: by} }},
	} {
		register(g, op{id: a.name + "-task", route: "POST /v1/tasks/{id}/" + a.name, summary: a.summary},
			func(ctx context.Context, in *IDPath) (*response[apitype.Task], error) {
				return s.applyToTask(ctx, in.ID, a.event(in.ID, callerFrom(ctx).String()))
			})
	}
}

// changeTask updates the fields that the request sets, and keeps the others.
func (s *taskAPI) changeTask(ctx context.Context, in *struct {
	IDPath
	RetryHeader
	Body apitype.TaskChange
}) (*response[apitype.Task], error) {
	_, err := once(ctx, s.server, in.RetryHeader, in, func(ctx context.Context) (none struct{}, _ error) {
		change, err := s.changeOf(ctx, in.ID, in.Body)
		if err != nil {
			return none, err
		}
		defer s.lockChange(in.Body.Expected)()
		if err := s.checkTask(ctx, in.ID, in.Body.Expected); err != nil {
			return none, err
		}
		_, err = s.Loop.Apply(ctx, change)
		return none, err
	})
	if err != nil {
		return nil, err
	}
	return s.showTask(ctx, in.ID)
}

// checkTask checks that the caller may see a task, and that it is as expected.
func (s *taskAPI) checkTask(ctx context.Context, id work.TaskID, expected *apitype.Expected) error {
	if _, err := s.taskStatus(ctx, id); err != nil || expected == nil {
		return err
	}
	present, err := s.showTask(ctx, id)
	if err != nil {
		return err
	}
	return expected.Check(present.Body)
}

// lockChange keeps other changes from coming between the check of what is expected and the change itself.
func (s *server) lockChange(expected *apitype.Expected) (unlock func()) {
	if expected == nil {
		s.changeMu.RLock()
		return s.changeMu.RUnlock
	}
	s.changeMu.Lock()
	return s.changeMu.Unlock
}

func (s *taskAPI) changeOf(ctx context.Context, id work.TaskID, body apitype.TaskChange) (engine.Event, error) {
	priority, maxRuntime, ttl, err := body.Work()
	if err != nil {
		return nil, err
	}
	at, err := body.BeginTime()
	if err != nil {
		return nil, err
	}
	var begin *work.Time
	if !at.IsZero() {
		begin = new(work.TimeOf(at))
	}
	minRuntime, err := body.MinTimeLimit()
	if err != nil {
		return nil, err
	}
	move, err := s.planMove(ctx, id, body)
	if err != nil {
		return nil, err
	}
	by := callerFrom(ctx)
	change := engine.ChangeSpec{
		Task:       id,
		By:         by.String(),
		Priority:   priority,
		MaxRuntime: maxRuntime,
		TTL:        ttl,
		Begin:      begin,
		MinRuntime: minRuntime,
		Move:       move,
		Operator:   by.seesAllTenants(),
	}
	if body.Extends() {
		return engine.ExtendLimit{ChangeSpec: change}, nil
	}
	return change, nil
}

// applyToTask applies an event to a task that the caller may see, and shows the result.
func (s *taskAPI) applyToTask(ctx context.Context, id work.TaskID, ev engine.Event) (*response[apitype.Task], error) {
	if _, err := s.taskStatus(ctx, id); err != nil { // This is the access check.
		return nil, err
	}
	if _, err := s.Loop.Apply(ctx, ev); err != nil {
		return nil, err
	}
	return s.showTask(ctx, id)
}

func (s *taskAPI) cancelTask(ctx context.Context, in *struct {
	IDPath
	PreferHeader
	Array bool `query:"array" doc:"Cancel all unfinished tasks of its array"`
}) (out *response[apitype.Task], err error) {
	if !in.Array {
		out, err = s.applyToTask(ctx, in.ID, cancelEvent(ctx, in.ID))
	} else if err = s.cancelArray(ctx, in.ID); err == nil {
		out, err = s.showTask(ctx, in.ID)
	}
	if err == nil {
		in.shorten(&out.Body)
	}
	return out, err
}

func cancelEvent(ctx context.Context, id work.TaskID) engine.Cancel {
	by := callerFrom(ctx)
	return engine.Cancel{Task: id, By: by.String(), Caller: by.Name}
}

// cancelArray cancels the unfinished tasks of an array at once, so that none starts on the GPUs that another frees.
func (s *taskAPI) cancelArray(ctx context.Context, id work.TaskID) error {
	waiting, others, err := s.Loop.UnfinishedOfArray(s.queueScope(ctx), id)
	if err != nil {
		return err
	}
	by := callerFrom(ctx)
	_, err = s.Loop.Apply(ctx, engine.CancelAll{Tasks: append(waiting, others...), By: by.String(), Caller: by.Name})
	return err
}

func (s *taskAPI) resizeTask(ctx context.Context, in *struct {
	IDPath
	Body apitype.Resize
}) (*response[apitype.Task], error) {
	milli, err := in.Body.Milli()
	if err != nil {
		return nil, err
	}
	return s.applyToTask(ctx, in.ID, engine.Resize{Task: in.ID, Milli: milli, By: callerFrom(ctx).String()})
}
