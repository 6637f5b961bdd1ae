package api

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// slurmSite describes the cluster for the Slurm-compatible commands: its aliases, node types and pools, with the
// default pool first.
func (s *poolAPI) slurmSite(context.Context, *struct{}) (*response[apitype.SlurmSite], error) {
	out := s.Slurm
	out.Pools = []string{}
	out.SharedHome = s.SharedHome
	for _, p := range s.Loop.PoolConfigs() {
		switch {
		case p.Name == s.DefaultPool:
			out.Pools = slices.Insert(out.Pools, 0, p.Name)
		case p.ConfigPosition != work.PoolRemoved:
			out.Pools = append(out.Pools, p.Name)
		}
	}
	out.Nodes = s.Loop.NodeTypes()
	return respond(out, nil)
}
