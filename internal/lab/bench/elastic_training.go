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

// Of training. The first days of the busiest week.
const (
	trainingFor    = 3 * 24 * time.Hour
	trainingDemand = 0.5 // of GPUs, on which the search begins: nobody waits there
	perHour        = 60  // restarts in a pool of two hosts: a pool's default, which is for one of the recommended size
)

// trained is a workload of training, and how large a host's pool must be for it.
type trained struct {
	hosts []gpu.HostInfo
	least int // hosts for its largest task
	runs  int
}

// training seeks the fewest GPUs on which few tasks are slowed down, for tasks whose GPUs are
// in use as published: apart, pooled, and pooled with tasks that may be restarted in
// another size or place. They are not parked.
func (o *ElasticOptions) training(ctx context.Context, name, cdf string) (*ElasticScenario, error) {
	file := filepath.Join(o.Trace, "utilisation", cdf+"_gpu_util_cdf.csv")
	if !o.has("itp") || !o.has("openb") || !o.has("philly") || !o.has("utilisation") {
		return &ElasticScenario{Skipped: fmt.Sprintf("there are no directories itp, openb, philly and utilisation at %q: give --trace with the public traces", o.Trace)}, nil
	}
	t, from, err := o.busiestWindow(name, trainingFor)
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
	w := &trained{hosts: size.hosts, least: leastHosts(t)}
	static, err := w.fewest(ctx, t, work.Static, work.PoolElastic{})
	if err != nil {
		return nil, err
	}
	keep := work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Training: work.IdleKeep}}
	kept, err := w.fewest(ctx, t, work.Dynamic, keep)
	if err != nil {
		return nil, err
	}
	t = t.Restartable(o.Seed)
	share := work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Training: work.IdleShare}, PerHour: perHour * len(size.hosts) / 2}
	pooled, err := w.fewest(ctx, t, work.Dynamic, share)
	if err != nil {
		return nil, err
	}
	s := &ElasticScenario{Synthetic: t.Synthetic, Tasks: len(t.Tasks), GPUsStatic: static.GPUs, GPUsPooled: pooled.GPUs, GPUsKept: kept.GPUs, Runs: w.runs,
		Bound: w.least * queueHostGPUs, BoundIs: "GPUs of the largest task, in whole hosts"}
	s.setCommon(static, pooled)
	s.setTaskFigures(static, pooled)
	s.computing, s.several = t.Computing(0.05), several(t)
	s.notes = append(s.notes, fmt.Sprintf("days %.0f to %.0f of the trace; %.0f GPU hours of the pool go by while a task waits; pooled needs %d GPUs where no task is resized or restarted, and %d with %d resizes, restarts and moves",
		from.Hours()/24, (from+trainingFor).Hours()/24, pooled.WaitingHours, kept.GPUs, pooled.GPUs, pooled.Resizes))
	return s, nil
}

// several is the share of GPU time that tasks of several GPUs hold.
func several(t *workload.Trace) float64 {
	of, all := 0.0, 0.0
	for i := range t.Tasks {
		x := &t.Tasks[i]
		hours := (float64(x.GPUs) + float64(x.Milli)/1000) * x.Duration.Hours()
		if all += hours; x.GPUs > 1 {
			of += hours
		}
	}
	return of / max(all, 1e-9)
}

// fewest seeks by bisection the fewest hosts on which slowdowns are small, if not at every
// step: waits fall with more hosts, but not at every single one.
func (w *trained) fewest(ctx context.Context, t *workload.Trace, mode work.PoolMode, x work.PoolElastic) (*sim.Outcome, error) {
	try := func(hosts int) (*sim.Outcome, bool, error) {
		w.runs++
		o, err := sim.Run(ctx, sim.Setup{Trace: t, Hosts: w.hosts[:hosts], Elastic: x, Slow: mostSlow}, mode)
		return o, err == nil && o.Rejected == 0 && !o.Stopped && o.SlowdownP95 <= mostSlow, err
	}
	best, ok, err := try(len(w.hosts))
	if err != nil || !ok {
		return best, err // the most there are
	}
	_, best, err = sim.Fewest(w.least, len(w.hosts), best, try)
	return best, err
}
