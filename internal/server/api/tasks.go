package api

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/serving"
)

// taskAPI submits, shows and controls tasks.
type taskAPI struct{ *submitter }

func (s *taskAPI) routes() {
	g := s.group("tasks")
	register(g, op{
		id:      "submit-task",
		route:   "POST /v1/tasks",
		status:  201,
		summary: "Submit a task",
	}, s.submitTask)
	register(g, op{
		id:      "list-tasks",
		route:   "GET /v1/tasks",
		summary: "List tasks by ID, including external leases",
	}, s.listTasks)
	register(g, op{
		id:      "get-task",
		route:   "GET /v1/tasks/{id}",
		summary: "Show a task, optionally waiting for it to start or end",
	}, s.getTask)
	register(g, op{
		id:      "cancel-task",
		route:   "DELETE /v1/tasks/{id}",
		summary: "Cancel a task: SIGTERM, then SIGKILL after the grace period",
	}, s.cancelTask)
	s.actionRoutes(g)
	s.overviewRoutes(g)
	s.endedRoutes(g)
	register(g, op{
		id:      "explain-task",
		route:   "GET /v1/tasks/{id}/explain",
		summary: "Explain why a task is queued, where it runs, or how it ended",
	}, s.explainTask)
}

// KeyHeader makes a submission idempotent.
type KeyHeader struct {
	Key string `header:"Idempotency-Key" maxLength:"256" doc:"Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict"`
}

func (s *taskAPI) submitTask(ctx context.Context, in *struct {
	KeyHeader
	TraceHeader
	Body apitype.TaskSpec
}) (*response[apitype.Task], error) {
	spec, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	spec.Trace = in.trace()
	s.resolveKinds(&spec, in.Body.GPUs)
	s.addHostDefaults(&spec.Request)
	out, err := s.submitSpec(ctx, engine.SubmitWithDefaults{Spec: spec, StatesTimeLimit: in.Body.MaxRuntime != ""}, in.Key, in.Body.Shell)
	out.Task.Notice = joinNotes(out.Task.Notice, s.namesakeNotice(callerFrom(ctx)))
	return created(out.Task, "/v1/tasks/", out.Task.ID), err
}

func (s *taskAPI) listTasks(ctx context.Context, in *struct {
	PageQuery
	PreferHeader
	query.TaskFilter
}) (*response[apitype.Page[apitype.Task]], error) {
	in.IsMine = s.submittedBy(callerFrom(ctx), in.Tenant)
	in.Everyone = in.Everyone && s.queueScope(ctx).WholeQueue // Everyone adds other tenants' tasks, redacted.
	in.NamePartition = s.partitionNamer()
	tasks := s.Loop.Tasks(s.queueScope(ctx), in.TaskFilter, in.first(), in.Limit)
	nameWorker := s.workerNamer()
	for i := range tasks {
		nameWorker(&tasks[i])
		in.shorten(&tasks[i])
	}
	page := pageOf(tasks, in.Limit, func(t apitype.Task) string { return strconv.FormatUint(t.ID, 10) })
	return pageLacking(page, s.Loop.TasksLack(scopeOf(ctx), in.TaskFilter)), nil
}

// showTask responds with a task, including why it is queued.
func (s *taskAPI) showTask(ctx context.Context, id work.TaskID) (*response[apitype.Task], error) {
	out, err := s.Loop.Task(s.queueScope(ctx), id)
	s.workerNamer()(&out)
	s.partitionNamer()(&out)
	return respond(out, err)
}

func (s *taskAPI) getTask(ctx context.Context, in *struct {
	IDPath
	WaitQuery
	Until string `query:"until" enum:"running,ended" default:"ended" doc:"Condition to wait for: that the task has started running, or has ended"`
}) (*response[apitype.Task], error) {
	err := s.longPoll(ctx, in.ID, in.WaitQuery, func(t query.TaskStatus) bool {
		// Keep waiting while the task is queued or starting, and with until=ended also until it has ended.
		return t.Pending() || in.Until != "running" && !t.State.Terminal()
	})
	if err != nil {
		return nil, err
	}
	return s.showTask(ctx, in.ID)
}

func (s *taskAPI) explainTask(ctx context.Context, in *IDPath) (*response[apitype.Explanation], error) {
	out, err := s.Loop.Explain(s.queueScope(ctx), in.ID)
	s.workerNamer()(&out.Task)
	s.partitionNamer()(&out.Task)
	out.Actions = slices.DeleteFunc(out.Actions, func(name string) bool { return name == "rerun" && !s.mayRerun(ctx, in.ID) })
	return respond(out, err)
}

// workerNamer returns a function that extends the name of a model worker (a task that runs inference engines) with the
// models loaded on its GPUs. Other tasks are left unchanged.
func (s *taskAPI) workerNamer() func(*apitype.Task) {
	awake := sync.OnceValue(s.Models.AwakeByWorker)
	return func(t *apitype.Task) {
		if !t.Redacted && t.Tenant == serving.WorkerTenant && t.State == string(work.StateRunning) && len(awake()[t.ID]) > 0 {
			t.Name += ": " + strings.Join(awake()[t.ID], ", ")
		}
	}
}
