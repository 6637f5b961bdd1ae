package bench

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Parameters of the training scenarios, which replay the first days of the busiest week.
const (
	trainingWindow  = 3 * 24 * time.Hour
	trainingDemand  = 0.5 // the load of the largest cluster searched, at which no task waits
	restartsPerHour = 60  // restarts allowed for every two hosts; a real pool defaults to this many in total
)

// trainingSearch is the range of cluster sizes to search for a training trace.
type trainingSearch struct {
	hosts    []gpu.HostInfo
	minHosts int // to fit the largest task
	runs     int
}

// training sizes a cluster for tasks with a published utilisation distribution, in three configurations: static,
// pooled, and pooled with tasks that can be resized or migrated by a restart. No task is suspended.
// name selects the trace, and cdf the distribution from which its tasks get their utilisation.
func (o *ElasticOptions) training(ctx context.Context, name, cdf string) (*ElasticScenario, error) {
	file := filepath.Join(o.Trace, "utilisation", cdf+"_gpu_util_cdf.csv")
	if !o.hasTrace("itp") || !o.hasTrace("openb") || !o.hasTrace("philly") || !o.hasTrace("utilisation") {
		return &ElasticScenario{Skipped: fmt.Sprintf("there are no directories itp, openb, philly and utilisation at %q: give --trace with the public traces", o.Trace)}, nil
	}
	t, from, err := o.busiestWindow(name, trainingWindow)
	if err != nil {
		return nil, err
	}
	if t, err = t.WithUtilisationFromFile(file, o.Seed); err != nil {
		return nil, err
	}
	plan, err := newQueuePlan(t, trainingDemand)
	if err != nil {
		return nil, err
	}

	// Size the cluster for static allocation.
	w := &trainingSearch{hosts: plan.hosts, minHosts: minHosts(t)}
	static, err := w.findMinCluster(ctx, t, work.Static, work.PoolElastic{})
	if err != nil {
		return nil, err
	}

	// Size it for pooling, with tasks that keep their size.
	keepIdle := work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Training: work.IdleKeep}}
	fixedSize, err := w.findMinCluster(ctx, t, work.Dynamic, keepIdle)
	if err != nil {
		return nil, err
	}

	// Size it for pooling, with tasks that can be resized or migrated.
	t = t.Restartable(o.Seed)
	shareIdle := work.PoolElastic{
		OnIdle:                 map[work.Class]work.IdleAction{work.Training: work.IdleShare},
		MaxPoolRestartsPerHour: restartsPerHour * len(plan.hosts) / 2,
	}
	pooled, err := w.findMinCluster(ctx, t, work.Dynamic, shareIdle)
	if err != nil {
		return nil, err
	}

	// Bound is a lower bound on the size of any cluster that can run the trace.
	s := &ElasticScenario{
		Synthetic:        t.Synthetic,
		Tasks:            len(t.Tasks),
		GPUsStatic:       static.GPUs,
		GPUsPooled:       pooled.GPUs,
		GPUsNoResize:     fixedSize.GPUs,
		Runs:             w.runs,
		Bound:            w.minHosts * queueHostGPUs,
		BoundDescription: "GPUs of the largest task, in whole hosts",
	}
	s.setCommonFigures(static, pooled)
	s.setTaskFigures(static, pooled)
	s.busyFraction = t.BusyFraction(0.05) // Busy means a utilisation of at least 5 %.
	s.multiGPUFraction = multiGPUFraction(t)
	s.notef("days %.0f to %.0f of the trace; tasks are queued during %.0f of the pool's GPU hours; "+
		"pooled needs %d GPUs where no task is resized or restarted, and %d with %d resizes, restarts and moves",
		from.Hours()/24, (from+trainingWindow).Hours()/24, pooled.WaitingHours, fixedSize.GPUs, pooled.GPUs, pooled.Resizes)
	return s, nil
}

// multiGPUFraction returns the fraction of a trace's GPU time that multi-GPU tasks request.
func multiGPUFraction(t *workload.Trace) float64 {
	multi, all := 0.0, 0.0
	for i := range t.Tasks {
		x := &t.Tasks[i]
		hours := (float64(x.GPUs) + float64(x.Milli)/1000) * x.Duration.Hours()
		all += hours
		if x.GPUs > 1 {
			multi += hours
		}
	}
	return multi / max(all, 1e-9)
}

// findMinCluster returns the outcome on the fewest hosts that keep the p95 slowdown (completion time over run time)
// within maxSlowdown.
func (s *trainingSearch) findMinCluster(ctx context.Context, t *workload.Trace, mode work.PoolMode, policy work.PoolElastic) (*sim.Outcome, error) {
	try := func(hosts int) (*sim.Outcome, bool, error) {
		s.runs++
		o, err := sim.Run(ctx, sim.Setup{Trace: t, Hosts: s.hosts[:hosts], Elastic: policy, MaxSlowdownP95: maxSlowdown}, mode)
		return o, err == nil && o.Rejected == 0 && !o.Aborted && o.SlowdownP95 <= maxSlowdown, err
	}
	best, ok, err := try(len(s.hosts))
	if err != nil || !ok {
		return best, err // Even the largest cluster misses the target.
	}
	_, best, err = sim.Fewest(s.minHosts, len(s.hosts), best, try)
	return best, err
}
