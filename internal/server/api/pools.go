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
	register(s.server, op{id: "delete-host", method: del, path: "/v1/hosts/{host}", summary: "Remove an unreachable host and requeue its tasks", tag: tag, status: 204}, s.deleteHost)
	register(s.server, op{id: "list-gpus", method: get, path: "/v1/gpus", summary: "List GPUs with their slices and capabilities", tag: tag}, s.listGPUs)
	register(s.server, op{id: "get-gpu", method: get, path: "/v1/gpus/{gpu}", summary: "Show a GPU with its slices and capabilities", tag: tag}, s.getGPU)
	s.healthRoutes(tag)
	register(s.server, op{id: "get-map", method: get, path: "/v1/map", summary: "Show all GPUs and their slices in a compact form", tag: tag}, s.getMap)
	register(s.server, op{id: "list-pools", method: get, path: "/v1/pools", summary: "List pools in their order", tag: tag}, s.listPools)
	register(s.server, op{id: "set-pool-mode", method: put, path: "/v1/pools/{name}/mode", summary: "Set a pool's mode, overriding the configuration until the mode there changes", tag: tag}, s.setMode)
	register(s.server, op{id: "get-slurm-site", method: get, path: "/v1/slurm", summary: "Show the node types, and the aliases that Slurm's commands apply", tag: tag}, s.slurmSite)
	s.rolloutRoutes()
	s.reportRoutes()
}

func (s *poolAPI) listHosts(_ context.Context, in *PageQuery) (*answer[apitype.Page[apitype.Host]], error) {
	items, last := s.host.Hosts(in.first(), in.Limit)
	return pageOf(items, in.Limit, func(apitype.Host) string { return strconv.Itoa(last) }), nil
}

func (s *poolAPI) deleteHost(ctx context.Context, in *struct {
	Host string `path:"host" maxLength:"256" doc:"Its name"`
}) (*struct{}, error) {
	_, err := s.host.Do(ctx, engine.RemoveHost{Host: in.Host, By: who(ctx).String()})
	return nil, err
}

func (s *poolAPI) listGPUs(ctx context.Context, in *struct {
	PageQuery
	query.GPUFilter
}) (*answer[apitype.Page[apitype.GPU]], error) {
	items := s.host.GPUs(scopeOf(ctx), in.GPUFilter, in.first(), in.Limit)
	return pageOf(items, in.Limit, func(g apitype.GPU) string { return strconv.Itoa(g.GPU) }), nil
}

func (s *poolAPI) listPools(ctx context.Context, in *PageQuery) (*answer[apitype.Page[apitype.Pool]], error) {
	return pageByIndex(s.host.Pools(scopeOf(ctx)), *in), nil
}

func (s *poolAPI) getMap(ctx context.Context, _ *struct{}) (*answer[apitype.Map], error) {
	seq := s.host.LastEvent() // Read this first, so that a client that watches from here misses no event.
	out := s.host.Map(scopeOf(ctx))
	out.Seq = seq
	return answerOf(out, nil)
}
