package api

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (s *poolAPI) slurmSite(context.Context, *struct{}) (*answer[apitype.SlurmSite], error) {
	out := s.cfg.Slurm
	out.Pools, out.SharedHome = []string{}, s.cfg.SharedHome
	for _, p := range s.host.PoolConfigs() {
		switch {
		case p.Name == s.cfg.DefaultPool:
			out.Pools = slices.Insert(out.Pools, 0, p.Name)
		case p.Place != work.PoolGone:
			out.Pools = append(out.Pools, p.Name)
		}
	}
	out.Nodes = s.host.NodeTypes()
	return answerOf(out, nil)
}
