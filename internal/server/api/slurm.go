package api

import (
	"context"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (s *poolAPI) slurmSite(context.Context, *struct{}) (*answer[apitype.SlurmSite], error) {
	out := s.cfg.Slurm
	out.Pools, out.SharedHome = []string{}, s.cfg.SharedHome
	s.host.Read(func(e *engine.Engine) {
		for _, p := range e.Pools() {
			switch {
			case p.Name == s.cfg.DefaultPool:
				out.Pools = slices.Insert(out.Pools, 0, p.Name)
			case p.Place != work.PoolGone:
				out.Pools = append(out.Pools, p.Name)
			}
		}
		out.Nodes = nodeTypes(e, isKubernetes(e))
	})
	return answerOf(out, nil)
}

// nodeTypes groups the hosts. One with several GPU models is in a group for each.
func nodeTypes(e *engine.Engine, onKubernetes bool) (types []apitype.NodeType) {
	for _, h := range e.Hosts() {
		if h.Gone() {
			continue
		}
		counts, boards := map[string]int{}, map[string]gpu.Model{}
		for _, n := range h.GPUs {
			board := e.Cluster().Board(n).Model
			counts[board.Key]++
			boards[board.Key] = board
		}
		if len(counts) == 0 {
			counts[""] = 0
		}
		for _, model := range slices.Sorted(maps.Keys(counts)) {
			cpus := int(h.Info.CPUMilli/1000) * max(counts[model], 1) / max(len(h.GPUs), 1)
			if onKubernetes { // Other pods come and go, and a job that asked for every core would never start.
				cpus = max(cpus-1, 1)
			}
			i := slices.IndexFunc(types, func(t apitype.NodeType) bool { return t.Pool == h.Pool && t.Model == model && t.GPUs == counts[model] })
			if i < 0 {
				i = len(types)
				types = append(types, apitype.NodeType{
					Pool: h.Pool, Model: model, Architecture: boards[model].Arch, GPUs: counts[model], GPUMemoryMiB: boards[model].MemoryMiB,
					CPUs: cpus, MemoryMiB: h.Info.MemMiB,
				})
			}
			t := &types[i]
			t.Hosts, t.CPUs, t.MemoryMiB = append(t.Hosts, h.Info.Name), min(t.CPUs, cpus), min(t.MemoryMiB, h.Info.MemMiB)
		}
	}
	return types
}
