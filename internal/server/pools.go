package server

import (
	"context"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// configurePools applies the pools of the configuration, and names the tasks that their time limits spare.
func (s *Server) configurePools(ctx context.Context, l *loop.Loop) error {
	pools := poolsToSet(s.opts.Config, l.PoolConfigs())
	if len(pools) == 0 {
		return fmt.Errorf("there is no valid pool, and no earlier one to keep: %w", s.opts.Config.Refused.Err())
	}
	if err := s.administer(ctx, l, engine.SetPools{Pools: pools}); err != nil {
		return err
	}
	s.groups.setPools(pools)
	if tasks := l.ExemptFromTimeLimit(); len(tasks) > 0 {
		s.opts.Log.Warn("max_run does not apply to these tasks, which had already started or were given longer; "+
			"to limit one, run gpupool task set ID --time LIMIT", "tasks", tasks)
	}
	return nil
}

// poolsToSet returns the valid pools of a configuration. If an entry was refused, no stored pool is removed, because its
// hosts and tasks could end up in the wrong one.
func poolsToSet(c config.Config, stored []work.Pool) []work.Pool {
	pools := c.WorkPools()
	if len(c.Refused.In("pools")) == 0 {
		return pools
	}
	absent := func(name string) bool {
		return !slices.ContainsFunc(pools, func(p work.Pool) bool { return p.Name == name })
	}
	slices.SortStableFunc(stored, func(a, b work.Pool) int { return a.ConfigPosition - b.ConfigPosition })
	for _, p := range stored {
		if p.ConfigPosition != work.PoolRemoved && absent(p.Name) {
			pools = slices.Insert(pools, min(max(p.ConfigPosition-1, 0), len(pools)), p)
		}
	}
	for i := range pools {
		pools[i].BorrowFrom = slices.DeleteFunc(slices.Clone(pools[i].BorrowFrom), absent)
	}
	return pools
}

// defaultPool names the pool of tasks that ask for none.
func (s *Server) defaultPool(l *loop.Loop) string {
	if pools := poolsToSet(s.opts.Config, l.PoolConfigs()); len(pools) > 0 {
		return pools[0].Name
	}
	return ""
}
