package api

import (
	"cmp"
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// overviewRoutes registers the summaries that a client could otherwise get only by reading every task, or not at all.
func (s *taskAPI) overviewRoutes(g group) {
	register(g, op{
		id:          "task-overview",
		route:       "GET /v1/task-overview",
		summary:     "List running, queued and ended tasks, with each array in one row",
		description: "Users of the server's machine also get other tenants' unfinished tasks, redacted, unless queue.private is set.",
	}, s.taskOverview)
	register(g, op{id: "next-gpu", route: "GET /v1/next-gpu", summary: "Estimate when the caller would get one more GPU"}, s.nextGPU)
	register(g, op{id: "task-use", route: "GET /v1/tasks/{id}/use", summary: "Show a task's GPU use over time"}, s.taskUse)
	register(g, op{id: "rejected-pods", route: "GET /v1/rejected-pods", summary: "List the Kubernetes pods that cannot be queued"}, s.rejectedPods)
}

// queueScope is the caller's scope, with the others' unfinished tasks if it may see those.
func (s *server) queueScope(ctx context.Context) query.Scope {
	scope := scopeOf(ctx)
	scope.WholeQueue = scope.LocalUser && !s.PrivateQueue
	return scope
}

func (s *taskAPI) taskOverview(ctx context.Context, in *struct {
	PreferHeader
	query.OverviewFilter
}) (*response[apitype.TaskOverview], error) {
	in.IsMine = s.submittedBy(callerFrom(ctx), in.Tenant)
	out, nameWorker := s.Loop.Overview(s.queueScope(ctx), in.OverviewFilter), s.workerNamer()
	for i := range out.Running.Rows {
		nameWorker(&out.Running.Rows[i].Task)
	}
	for _, list := range []*apitype.TaskRows{&out.Running, &out.Queued, &out.Ended} {
		for i := range list.Rows {
			in.shorten(&list.Rows[i].Task)
		}
		n := pageLength(list.Rows, in.Limit)
		list.More += len(list.Rows) - n
		list.Rows = list.Rows[:n]
	}
	return respond(out, nil)
}

func (s *taskAPI) nextGPU(ctx context.Context, in *struct {
	Pool string `query:"pool" maxLength:"128" doc:"Default: the pool of a submission that names none"`
}) (*response[apitype.NextGPU], error) {
	c := callerFrom(ctx)
	return respond(s.Loop.NextGPU(s.Loop.PoolOrFirst(cmp.Or(in.Pool, s.DefaultPool)), cmp.Or(c.Tenant, s.defaultTenant(c))), nil)
}

func (s *taskAPI) taskUse(ctx context.Context, in *IDPath) (*response[apitype.UseHistory], error) {
	return respond(s.Loop.UseHistory(s.queueScope(ctx), in.ID))
}

func (s *taskAPI) rejectedPods(ctx context.Context, _ *struct{}) (*response[apitype.RejectedPodsList], error) {
	return respond(apitype.RejectedPodsList{Items: s.Loop.RejectedPods(scopeOf(ctx))}, nil)
}
