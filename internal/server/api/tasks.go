package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

func (s *server) taskRoutes() {
	const tag = "tasks"
	register(s, op{id: "submit-task", method: post, path: "/v1/tasks", says: "Submit a task", tag: tag, status: 201}, s.submitTask)
	register(s, op{id: "list-tasks", method: get, path: "/v1/tasks", says: "List tasks by ID, including external leases", tag: tag}, s.listTasks)
	register(s, op{id: "get-task", method: get, path: "/v1/tasks/{id}", says: "Show a task, optionally waiting for it to start or end", tag: tag}, s.getTask)
	register(s, op{id: "cancel-task", method: del, path: "/v1/tasks/{id}", says: "Cancel a task: SIGTERM, then SIGKILL after the grace period", tag: tag}, s.cancelTask)
	s.actionRoutes(tag)
	s.reachRoutes(tag)
	register(s, op{id: "explain-task", method: get, path: "/v1/tasks/{id}/explain", says: "Explain why a task is queued, where it runs, or how it ended", tag: tag}, s.explainTask)
	register(s, op{id: "task-logs", method: get, path: "/v1/tasks/{id}/logs", says: "Read a task member's output", tag: tag, streams: "text/plain"}, s.taskLogs)
}

// KeyHeader makes a submission one that may be repeated.
type KeyHeader struct {
	Key string `header:"Idempotency-Key" maxLength:"256" doc:"Repeating a request with the same key and body returns the same task; another body is a conflict"`
}

func (s *server) submitTask(ctx context.Context, in *struct {
	KeyHeader
	TraceHeader
	Body apitype.TaskSpec
}) (*answer[apitype.Task], error) {
	spec, err := in.Body.Work()
	if err != nil {
		return nil, err
	}
	spec.Trace = in.trace()
	s.addHostDefaults(&spec.Request)
	out := &answer[apitype.Task]{}
	id, err := s.submit(ctx, spec, in.Key, in.Body.Shell, func(v view, t *engine.Task) { out.Body = v.submitted(t) })
	if err != nil {
		return nil, err
	}
	out.Location = fmt.Sprintf("/v1/tasks/%d", id)
	return out, nil
}

// addHostDefaults gives a request the configured CPUs and memory for its GPUs, unless it names its own.
func (s *server) addHostDefaults(r *work.Request) {
	each := s.cfg.PerGPU
	if each.CPUMilli == 0 && each.MemMiB == 0 {
		return
	}
	milli := int64(cmp.Or(1000*r.GPUs+r.Milli, 1000)) // A profile or a memory size counts as a whole GPU, as does none.
	r.CPUMilli = cmp.Or(r.CPUMilli, (each.CPUMilli*milli+999)/1000)
	r.MemMiB = cmp.Or(r.MemMiB, (each.MemMiB*milli+999)/1000)
}

// submit fills in whose and where, hands a spec to the engine, and shows what became of it.
func (s *server) submit(ctx context.Context, spec work.Spec, key string, shell *apitype.Shell, show func(view, *engine.Task)) (work.TaskID, error) {
	spec.Key = key
	if err := s.payer(ctx, &spec); err != nil {
		return 0, err
	}
	s.inPool(&spec)
	if err := s.acceptable(who(ctx), &spec); err != nil {
		return 0, err
	}
	if err := s.runsAs(ctx, &spec); err != nil {
		return 0, err
	}
	if err := s.keepShell(ctx, &spec, shell); err != nil {
		return 0, err
	}
	return s.enqueue(ctx, &spec, engine.Submit{Spec: spec}, show)
}

// acceptable refuses a spec that the configuration forbids, or that there is no disk space for.
func (s *server) acceptable(c caller, spec *work.Spec) (err error) {
	if spec.Priority == work.High && !c.all() {
		s.host.Read(func(e *engine.Engine) { err = e.CheckPriority(spec) })
	}
	if err == nil && spec.Webhook != "" {
		err = s.cfg.CheckWebhook(spec.Webhook)
	}
	if err != nil {
		return err
	}
	if err := s.allowed(spec); err != nil {
		return err
	}
	return s.cfg.Room()
}

// enqueue hands the engine an event that submits a spec, and shows the new task.
func (s *server) enqueue(ctx context.Context, spec *work.Spec, ev engine.Event, show func(view, *engine.Task)) (work.TaskID, error) {
	use, c, over := s.usage(), who(ctx), true
	var gone error
	id, err := s.host.DoThen(ctx, ev, func(e *engine.Engine, id work.TaskID) {
		var t *engine.Task
		if t, gone = find(e, c, id); gone == nil {
			over = t.State.Terminal() // submitted before, and ended since
			show(view{e, use}, t)
		}
	})
	if refused, is := errors.AsType[*work.Error](err); spec.Shell != "" && over && (err == nil || is && refused.Code != work.CodeUnavailable) {
		s.cfg.NoTask(spec.Tenant, spec.Shell)
	}
	return id, cmp.Or(err, gone)
}

// inPool fills in the pool where none is named.
func (s *server) inPool(spec *work.Spec) {
	spec.Pool = cmp.Or(spec.Pool, s.cfg.DefaultPool)
	if spec.Pool == "" {
		s.host.Read(func(e *engine.Engine) {
			if pools := e.Pools(); len(pools) > 0 {
				spec.Pool = pools[0].Name
			}
		})
	}
}

// FirstTenant is the one that a new pool has, for who only wants to try; root's tasks are its, too.
const FirstTenant = "default"

// pays is the tenant of what a caller does who names none; "" = it is not known.
func (s *server) pays(c caller) string {
	if c.Pays == "" && c.Kind == auth.KindUser && s.host.Known().Tenant(FirstTenant) {
		return FirstTenant
	}
	return c.Pays
}

// payer fills in the tenant: the caller's own, or the only one there is.
func (s *server) payer(ctx context.Context, spec *work.Spec) error {
	c := who(ctx)
	if !c.all() {
		spec.Tenant = cmp.Or(spec.Tenant, c.Tenant)
		if spec.Tenant != c.Tenant {
			return work.Errorf(work.CodeForbidden, "you are %s and cannot submit for tenant %s: omit the tenant", c, spec.Tenant)
		}
		return nil
	}
	if spec.Tenant != "" {
		return nil
	}
	switch spec.Tenant = s.pays(c); {
	case c.Pays != "":
		return s.ownTenantOf(ctx, c.Identity)
	case spec.Tenant != "":
		return nil
	}
	var tenants []work.Tenant
	var onKubernetes bool
	s.host.Read(func(e *engine.Engine) { tenants, onKubernetes = e.Tenants(), isKubernetes(e) })
	// On Kubernetes every namespace becomes a tenant, without the admin having asked for a second one.
	if onKubernetes && s.host.Known().Tenant(FirstTenant) {
		spec.Tenant = FirstTenant
		return nil
	}
	if len(tenants) != 1 {
		return work.Errorf(work.CodeInvalid, "choose one of the %d tenants with --tenant: you are %s and have no default tenant", len(tenants), c)
	}
	spec.Tenant = tenants[0].Name
	return nil
}

// isKubernetes reports whether the pools are those of a Kubernetes cluster.
func isKubernetes(e *engine.Engine) bool {
	return slices.ContainsFunc(e.Pools(), func(p engine.PoolView) bool { return p.AsCut })
}

// find returns a task that the caller may see. Another tenant's is as unknown as
// one that never was.
func find(e *engine.Engine, c caller, id work.TaskID) (*engine.Task, error) {
	if t := e.Task(id); t != nil && c.owns(t.Spec.Tenant) {
		return t, nil
	}
	return nil, work.Errorf(work.CodeNotFound, "task %d not found; ended tasks are retained for a limited time", id)
}

// look reads one task that the caller may see.
func (s *server) look(ctx context.Context, id work.TaskID, f func(view, *engine.Task) error) (err error) {
	s.read(func(v view) {
		var t *engine.Task
		if t, err = find(v.Engine, who(ctx), id); err == nil {
			err = f(v, t)
		}
	})
	return err
}

// exists is for a look that only checks that the caller may see a task.
func exists(view, *engine.Task) error { return nil }

// fromTask returns what f makes of a task that the caller may see.
func fromTask[T any](ctx context.Context, s *server, id work.TaskID, f func(view, *engine.Task) T) (out T, err error) {
	err = s.look(ctx, id, func(v view, t *engine.Task) error {
		out = f(v, t)
		return nil
	})
	return out, err
}

// showTask shows one task, with the reason why it waits.
func (s *server) showTask(ctx context.Context, id work.TaskID) (*answer[apitype.Task], error) {
	out, err := fromTask(ctx, s, id, view.whole)
	s.workerNamer()(&out)
	return answerOf(out, err)
}

// reasoned is a task with the reason why it waits.
func (v view) reasoned(t *engine.Task) apitype.Task {
	out := v.task(t)
	if t.State == work.Queued {
		out.Reason = reason(v.Why(t))
	}
	out.Borrowed = v.Borrowed(t)
	return out
}

// submitted is the answer to a submission. For an array it says whether any of its tasks that were
// placed at once is on a borrowed GPU.
func (v view) submitted(first *engine.Task) apitype.Task {
	out := v.reasoned(first)
	for t := range v.TasksAfter(first.ID) {
		if out.Borrowed != "" || t.Array != first.ID || t.Lease() == nil {
			break
		}
		if why := v.Borrowed(t); why != "" {
			out.Borrowed = fmt.Sprintf("index %d: %s", t.Index, why)
		}
	}
	return out
}

// whole is a task with the reason why it waits, and until when. That costs a look at the
// whole pool, which a submission is not to wait for.
func (v view) whole(t *engine.Task) apitype.Task {
	out := v.reasoned(t)
	if t.Eligible() {
		expect(&out, v.Starts(t.Spec.Pool)[t.ID])
	}
	return out
}

// expect says when a task is expected to start.
func expect(t *apitype.Task, at engine.Start) {
	t.ExpectedStart, t.ExpectedStartLate = known(at.Likely), known(at.Late)
}

func (s *server) getTask(ctx context.Context, in *struct {
	IDPath
	WaitQuery
	Until string `query:"until" enum:"running,ended" default:"ended" doc:"Condition to wait for: that the task has started running, or has ended"`
}) (*answer[apitype.Task], error) {
	ended := in.Until != "running"
	err := s.wait(ctx, work.TaskID(in.ID), in.WaitQuery, func(t *engine.Task) bool {
		return t.State.Terminal() || !ended && begun(t)
	})
	if err != nil {
		return nil, err
	}
	return s.showTask(ctx, work.TaskID(in.ID))
}

// begun reports whether a task has got past waiting and starting.
func begun(t *engine.Task) bool { return t.State != work.Queued && t.State != work.Starting }

func (s *server) explainTask(ctx context.Context, in *IDPath) (*answer[apitype.Explanation], error) {
	var out apitype.Explanation
	err := s.look(ctx, work.TaskID(in.ID), func(v view, t *engine.Task) error {
		x, err := v.Explain(t.ID)
		if err == nil {
			out = v.explanation(x)
		}
		return err
	})
	s.workerNamer()(&out.Task)
	return answerOf(out, err)
}
