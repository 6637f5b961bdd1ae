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
	restartsPerHour = 60  // the pool default, which suits two hosts and is scaled from there
)

// trainingSearch is the range of cluster sizes to search for a training trace.
type trainingSearch struct {
	hosts    []gpu.HostInfo
	minHosts int // to fit the largest task
	runs     int
}

// training sizes a cluster for tasks with a published utilisation distribution, in three configurations: static,
// pooled, and pooled with tasks that can restart at another size or place. No task is parked.
func (o *ElasticOptions) training(ctx context.Context, name, cdf string) (*ElasticScenario, error) {
	file := filepath.Join(o.Trace, "utilisation", cdf+"_gpu_util_cdf.csv")
	if !o.hasTrace("itp") || !o.hasTrace("openb") || !o.hasTrace("philly") || !o.hasTrace("utilisation") {
		return &ElasticScenario{Skipped: fmt.Sprintf("there are no directories itp, openb, philly and utilisation at %q: give --trace with the public traces", o.Trace)}, nil
	}
	t, from, err := o.busiestWindow(name, trainingWindow)
	if err != nil {
		return nil, err
	}
	if t, err = t.Utilise(file, o.Seed); err != nil {
		return nil, err
	}
	size, err := newQueuePlan(t, trainingDemand)
	if err != nil {
		return nil, err
	}
	w := &trainingSearch{hosts: size.hosts, minHosts: minHosts(t)}
	static, err := w.fewest(ctx, t, work.Static, work.PoolElastic{})
	if err != nil {
		return nil, err
	}
	keep := work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Training: work.IdleKeep}}
	fixedSize, err := w.fewest(ctx, t, work.Dynamic, keep)
	if err != nil {
		return nil, err
	}
	t = t.Restartable(o.Seed)
	share := work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Training: work.IdleShare}, PerHour: restartsPerHour * len(size.hosts) / 2}
	pooled, err := w.fewest(ctx, t, work.Dynamic, share)
	if err != nil {
		return nil, err
	}
	s := &ElasticScenario{
		Synthetic:    t.Synthetic,
		Tasks:        len(t.Tasks),
		GPUsStatic:   static.GPUs,
		GPUsPooled:   pooled.GPUs,
		GPUsNoResize: fixedSize.GPUs,
		Runs:         w.runs,
		Bound:        w.minHosts * queueHostGPUs,
		BoundIs:      "GPUs of the largest task, in whole hosts",
	}
	s.setCommon(static, pooled)
	s.setTaskFigures(static, pooled)
	s.computing = t.BusyFraction(0.05)
	s.multiGPU = multiGPUFraction(t)
	s.notes = append(s.notes, fmt.Sprintf("days %.0f to %.0f of the trace; %.0f GPU hours of the pool go by while a task waits; pooled needs %d GPUs where no task is resized or restarted, and %d with %d resizes, restarts and moves",
		from.Hours()/24, (from+trainingWindow).Hours()/24, pooled.WaitingHours, fixedSize.GPUs, pooled.GPUs, pooled.Resizes))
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

// fewest returns the outcome on the fewest hosts that meet maxSlowdown.
func (w *trainingSearch) fewest(ctx context.Context, t *workload.Trace, mode work.PoolMode, x work.PoolElastic) (*sim.Outcome, error) {
	try := func(hosts int) (*sim.Outcome, bool, error) {
		w.runs++
		o, err := sim.Run(ctx, sim.Setup{Trace: t, Hosts: w.hosts[:hosts], Elastic: x, MaxSlowdownP95: maxSlowdown}, mode)
		return o, err == nil && o.Rejected == 0 && !o.Stopped && o.SlowdownP95 <= maxSlowdown, err
	}
	best, ok, err := try(len(w.hosts))
	if err != nil || !ok {
		return best, err // Even the largest cluster misses the target.
	}
	_, best, err = sim.Fewest(w.minHosts, len(w.hosts), best, try)
	return best, err
}
