package api

import (
	"context"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// poolAPI shows and manages pools, hosts and GPUs.
type poolAPI struct{ *server }

func (s *poolAPI) routes() {
	const tag = "pool"
	register(s.server, op{id: "list-hosts", method: get, path: "/v1/hosts", summary: "List hosts", tag: tag}, s.listHosts)
	register(s.server, op{
		id:      "delete-host",
		method:  del,
		path:    "/v1/hosts/{host}",
		tag:     tag,
		status:  204,
		summary: "Remove an unreachable host and requeue its tasks",
	}, s.deleteHost)
	register(s.server, op{
		id:      "list-gpus",
		method:  get,
		path:    "/v1/gpus",
		tag:     tag,
		summary: "List GPUs with their slices and capabilities",
	}, s.listGPUs)
	register(s.server, op{
		id:      "get-gpu",
		method:  get,
		path:    "/v1/gpus/{gpu}",
		tag:     tag,
		summary: "Show a GPU with its slices and capabilities",
	}, s.getGPU)
	s.healthRoutes(tag)
	register(s.server, op{
		id:      "get-map",
		method:  get,
		path:    "/v1/map",
		tag:     tag,
		summary: "Show all GPUs and their slices in a compact form",
	}, s.getMap)
	register(s.server, op{id: "list-pools", method: get, path: "/v1/pools", summary: "List pools in their order", tag: tag}, s.listPools)
	register(s.server, op{
		id:      "set-pool-mode",
		method:  put,
		path:    "/v1/pools/{name}/mode",
		tag:     tag,
		summary: "Set a pool's mode, overriding the configuration until the mode there changes",
	}, s.setMode)
	register(s.server, op{
		id:      "get-slurm-site",
		method:  get,
		path:    "/v1/slurm",
		tag:     tag,
		summary: "Show the node types, and the aliases that Slurm's commands apply",
	}, s.slurmSite)
	s.rolloutRoutes()
	s.reportRoutes()
}

func (s *poolAPI) listHosts(_ context.Context, in *PageQuery) (*response[apitype.Page[apitype.Host]], error) {
	items, last := s.loop.Hosts(in.first(), in.Limit)
	return pageOf(items, in.Limit, func(apitype.Host) string { return strconv.Itoa(last) }), nil
}

func (s *poolAPI) deleteHost(ctx context.Context, in *struct {
	Host string `path:"host" maxLength:"256" doc:"Its name"`
}) (*struct{}, error) {
	_, err := s.loop.Apply(ctx, engine.RemoveHost{Host: in.Host, By: callerFrom(ctx).String()})
	return nil, err
}

func (s *poolAPI) listGPUs(ctx context.Context, in *struct {
	PageQuery
	query.GPUFilter
}) (*response[apitype.Page[apitype.GPU]], error) {
	items := s.loop.GPUs(scopeOf(ctx), in.GPUFilter, in.first(), in.Limit)
	return pageOf(items, in.Limit, func(g apitype.GPU) string { return strconv.Itoa(g.GPU) }), nil
}

func (s *poolAPI) listPools(ctx context.Context, in *PageQuery) (*response[apitype.Page[apitype.Pool]], error) {
	return pageByIndex(s.loop.Pools(scopeOf(ctx)), *in), nil
}

func (s *poolAPI) getMap(ctx context.Context, _ *struct{}) (*response[apitype.Map], error) {
	seq := s.loop.LastEvent() // Read this first, so that a client that watches from here misses no event.
	out := s.loop.Map(scopeOf(ctx))
	out.Seq = seq
	return respond(out, nil)
}
