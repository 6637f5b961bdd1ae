package api

import (
	"context"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
)

// slurmSite describes the cluster for the Slurm-compatible commands: its aliases, node types and pools, with the
// default pool first, and the caller's account.
func (s *poolAPI) slurmSite(ctx context.Context, _ *struct{}) (*response[apitype.SlurmSite], error) {
	out := s.site()
	var spec work.Spec // The tenant is resolved as for a task, which is all that this spec is for.
	if mayRun := !callerFrom(ctx).readOnly; mayRun && (&submitter{s.server}).resolveTenant(ctx, &spec) == nil {
		s.RefreshGroups(ctx, spec.Tenant)
		out.Tenant, out.Team = spec.Tenant, s.Loop.Auth().Tenants[spec.Tenant].InForce().Team
	}
	return respond(out, nil)
}

// partitionNamer returns a function that adds a task's Slurm partition, if that is not simply its pool.
func (s *server) partitionNamer() func(*apitype.Task) {
	partitions := sync.OnceValue(func() gputype.Namer { return gputype.NewNamer(s.site()) })
	return func(t *apitype.Task) {
		if len(s.Slurm.Partitions) > 0 || t.Labels[gputype.PartitionLabel] != "" {
			partitions().Name(t)
		}
	}
}

func (s *server) site() apitype.SlurmSite {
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
	return out
}
