package commands

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// invalidPartition is Slurm's phrase, which scripts look for.
const invalidPartition = "Invalid partition name specified: "

// choosePartition resolves --partition. A task is queued in one pool, so of several it takes the first that has the job's
// GPU type. It warns of each name that the job will not use. The result has no names if the job's own are all unknown.
func (inv *invocation) choosePartition(site apitype.SlurmSite, list string, gpuType apitype.SlurmAlias) (gputype.Choice, error) {
	const advice = "an admin can map the name with slurm.partitions in the server's configuration"
	choices, unknown := gputype.Choose(site, list)
	switch {
	case choices == nil && unknown == nil:
		return gputype.Choice{}, nil
	case choices == nil && len(site.Pools) > 1:
		return gputype.Choice{}, fmt.Errorf("%s%s is not one of %s; use -p or SBATCH_PARTITION, or %s",
			invalidPartition, list, strings.Join(site.Pools, ", "), advice)
	case choices == nil:
		inv.Warnf("there is no partition %s: using %s, the only one; %s", list, site.Pools[0], advice)
		return gputype.Choice{}, nil
	}

	suits := func(c gputype.Choice) bool {
		ofType := gputype.Models(gputype.Select(gputype.InPool(site, c.Pool), gpuType.Model))
		return c.Check() == nil && (gpuType.Pool == "" || gpuType.Pool == c.Pool) && (gpuType.Model == "" || slices.ContainsFunc(ofType, c.Has))
	}
	chosen := choices[max(slices.IndexFunc(choices, suits), 0)]
	using := strings.Join(chosen.Names, ",")
	if len(choices) > 1 {
		inv.Warnf("a job is queued in one pool: using %s", using)
	}
	if hasEverything := len(site.Pools) == 1 && chosen.Models == nil; unknown != nil && !hasEverything {
		inv.Warnf("there is no partition %s: using %s; %s", strings.Join(unknown, ","), using, advice)
	}
	if err := chosen.Check(); err != nil {
		return chosen, fmt.Errorf("%s%w", console.ImpossibleRequest, err)
	}
	return chosen, nil
}

// namedPool is a choice's pool, or "" if its aliases name neither a pool nor a kind, and so leave that to other options.
func namedPool(site apitype.SlurmSite, c gputype.Choice) string {
	namesPool := func(name string) bool {
		alias, _ := gputype.FindAlias(site.Partitions, name)
		return alias.Pool != "" || name == c.Pool
	}
	if c.Models == nil && !slices.ContainsFunc(c.Names, namesPool) {
		return ""
	}
	return c.Pool
}

// applyPartition narrows s.nodeTypes to those of the job's partitions.
func (inv *invocation) applyPartition(s *submission, c gputype.Choice, opts job.Options) error {
	selectsKind := func(name string) bool { one, _ := gputype.Resolve(s.site, name); return one.Models != nil }
	if !slices.ContainsFunc(c.Names, selectsKind) {
		return nil
	}
	// A list that has a whole pool beside a kind names every kind, or the job would get only the pool's default.
	kept := slices.DeleteFunc(slices.Clone(s.nodeTypes), func(n apitype.NodeType) bool { return n.GPUs == 0 || !c.Has(n.Model) })
	if len(kept) == 0 {
		return fmt.Errorf("%spartition %s has only GPUs of the type %s, and the job asks for %s: change its partition, or its GPU type or constraint",
			console.ImpossibleRequest, strings.Join(c.Names, ","), typesOf(c.Models), typesOf(gputype.Models(s.nodeTypes)))
	}
	s.nodeTypes = kept
	namesOnlyKinds := c.Models != nil && strings.Join(c.Names, ",") == opts.Get("partition")
	if !namesOnlyKinds {
		r := s.job.Request
		getsGPUs := r.GPUs+r.GPUsPerNode+r.GPUsPerTask > 0 || opts.Has("exclusive")
		if dropped := s.keepLimitOfFirst(c.Names[0], opts); len(dropped) > 0 && getsGPUs {
			inv.Warnf("leaving out %s, whose time limit is below that of partition %s: give a --time that fits to use it too",
				typesOf(dropped), c.Names[0])
		}
	}
	s.filteredByGPU = true
	if len(c.Names) > 1 {
		s.dropShortPartitions(opts)
	}
	return nil
}

// keepLimitOfFirst leaves out the kinds that would shorten a job without a time limit of its own, and returns them. A task has
// the shortest limit of its kinds wherever it runs, so a fallback would otherwise cut it short even in its first partition.
func (s *submission) keepLimitOfFirst(name string, opts job.Options) (dropped []string) {
	if own, _ := job.ParseTimeLimit(opts.Get("time")); own > 0 {
		return nil
	}
	limitOn := func(n apitype.NodeType) time.Duration {
		most, byDefault := timeLimitsOn(s.pools, n)
		if opts.Has("time") { // It asks for the maximum.
			byDefault = 0
		}
		return cmp.Or(byDefault, most, math.MaxInt64)
	}
	first, _ := gputype.Resolve(s.site, name)
	getsDefaultKind := first.Models == nil && !s.filteredByGPU && slices.ContainsFunc(s.nodeTypes, func(n apitype.NodeType) bool { return n.Default })
	var limits []time.Duration
	for _, n := range s.nodeTypes {
		if first.Has(n.Model) && (n.Default || !getsDefaultKind) {
			limits = append(limits, limitOn(n))
		}
	}
	if limits == nil {
		return nil
	}
	isShorter := func(n apitype.NodeType) bool { return limitOn(n) < slices.Min(limits) }
	shorter := slices.DeleteFunc(slices.Clone(s.nodeTypes), func(n apitype.NodeType) bool { return !isShorter(n) })
	s.nodeTypes = slices.DeleteFunc(s.nodeTypes, isShorter)
	return gputype.Models(shorter)
}

func typesOf(models []string) string { return gputype.Of(strings.Join(models, " or ")) }

// dropShortPartitions leaves out the kinds whose time limit is below the job's, unless no other would be left. As in Slurm,
// a job with a list of partitions then waits only in those that can take it.
func (s *submission) dropShortPartitions(opts job.Options) {
	for _, name := range []string{"time", "time-min"} {
		wanted, _ := job.ParseTimeLimit(opts.Get(name))
		kept := slices.DeleteFunc(slices.Clone(s.nodeTypes), func(n apitype.NodeType) bool {
			limit, _ := timeLimitsOn(s.pools, n)
			return limit > 0 && limit < wanted
		})
		if len(kept) > 0 {
			s.nodeTypes = kept
			return
		}
	}
}

// timeLimitsOn returns the caller's longest and default time limits on a node type's kind of GPU. Each is 0 if there is none.
func timeLimitsOn(pools []apitype.Pool, n apitype.NodeType) (most, byDefault time.Duration) {
	for _, pool := range pools {
		for _, kind := range pool.Kinds {
			if pool.Name == n.Pool && kind.Kind == n.Model {
				most, _ = work.ParseTimeLimit(kind.MaxRun)
				byDefault, _ = work.ParseTimeLimit(kind.DefaultRun)
			}
		}
	}
	return most, byDefault
}
