package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Parameters of the silos scenarios. Only the busiest week is replayed, because the search needs dozens of runs of
// about a second each.
const (
	siloWindow      = 7 * 24 * time.Hour
	siloMaxTaskGPUs = 32               // larger tasks are dropped, because a rare one would dictate its silo's size
	siloP99         = 10 * time.Minute // the wait target of every configuration
)

// siloWorkload is a trace divided into silos: teams with their own hosts.
type siloWorkload struct {
	all           *workload.Trace
	names         []string
	minHosts      []int // per silo, to fit its largest task
	isolatedHosts []int // per silo, to meet siloP99 without borrowing
	runs          int

	dropped      int     // tasks that are too large
	droppedShare float64 // their share of GPU hours
}

// silos compares three configurations: isolated silos, one shared pool, and silos that lend to each other.
func (o *ElasticOptions) silos(ctx context.Context, name string) (*ElasticScenario, error) {
	if !o.hasTrace(name) {
		return &ElasticScenario{Skipped: fmt.Sprintf("there is no directory %s at %q: give --trace with the public traces",
			name, o.Trace)}, nil
	}
	t, from, err := o.busiestWindow(name, siloWindow)
	if err != nil {
		return nil, err
	}
	w := newSiloWorkload(t)
	if err := w.sizeIsolated(ctx); err != nil {
		return nil, err
	}
	isolatedHosts := stats.Sum(w.isolatedHosts)
	static, err := w.run(ctx, w.isolatedHosts, false /* lend */)
	if err != nil {
		return nil, err
	}
	singlePoolHosts, singlePool, err := fewestHosts(slices.Max(w.minHosts), isolatedHosts, func(n int) (*sim.Outcome, error) {
		return w.runSinglePool(ctx, w.all, n)
	})
	if err != nil {
		return nil, err
	}
	lendingHosts, pooled, err := fewestHosts(stats.Sum(w.minHosts), isolatedHosts, func(n int) (*sim.Outcome, error) {
		return w.run(ctx, w.split(n), true /* lend */)
	})
	if err != nil {
		return nil, err
	}
	s := &ElasticScenario{
		Synthetic:      t.Synthetic,
		Tasks:          len(w.all.Tasks),
		GPUsStatic:     isolatedHosts * gpusPerHost,
		GPUsPooled:     lendingHosts * gpusPerHost,
		GPUsSinglePool: singlePoolHosts * gpusPerHost,
		Bound:          singlePoolHosts * gpusPerHost,
		BoundDescription: "the size of one shared pool, in hosts of 8, at the same p99 wait. " +
			"It is not a strict bound: waits are not monotonic in size, and another queue order may need fewer",
		Runs: w.runs,
	}
	s.setCommonFigures(static, pooled)
	s.setTaskFigures(static, pooled)
	// The trace has no utilisation data.
	s.IdleStatic = nil
	s.IdlePooled = nil
	s.UnusedStatic = nil
	s.UnusedPooled = nil
	s.MovesPerTask = nil
	s.RatioToSinglePool = ratio(float64(lendingHosts), float64(singlePoolHosts))
	s.notef("days %.0f to %.0f of the trace, tasks of up to %d GPUs (%d larger ones, "+
		"with %.1f %% of the GPU hours, are left out), %d silos; apart needs %.2f times what one pool does, lending %.2f times; "+
		"the one pool waits %.0f s at the 99th percentile, lending %.0f s",
		from.Hours()/24, (from+siloWindow).Hours()/24, siloMaxTaskGPUs, w.dropped, 100*w.droppedShare, len(w.names),
		float64(isolatedHosts)/float64(singlePoolHosts), float64(lendingHosts)/float64(singlePoolHosts),
		singlePool.WaitP99, pooled.WaitP99)
	return s, nil
}

func newSiloWorkload(t *workload.Trace) *siloWorkload {
	w := &siloWorkload{all: t}
	totalHours, droppedHours := 0.0, 0.0
	for i := range t.Tasks {
		hours := float64(t.Tasks[i].GPUs) * t.Tasks[i].Duration.Hours()
		totalHours += hours
		if t.Tasks[i].GPUs > siloMaxTaskGPUs {
			w.dropped++
			droppedHours += hours
		}
	}
	w.droppedShare = droppedHours / max(totalHours, 1e-9)
	t.Tasks = slices.DeleteFunc(t.Tasks, func(x workload.Task) bool { return x.GPUs > siloMaxTaskGPUs })
	for i := range t.Tasks {
		x := &t.Tasks[i]
		x.Pool = cmp.Or(x.Pool, x.Tenant) // ITP's clusters and Philly's virtual clusters are read as tenants.
		k := slices.Index(w.names, x.Pool)
		if k < 0 {
			k = len(w.names)
			w.names = append(w.names, x.Pool)
			w.minHosts = append(w.minHosts, 1)
		}
		w.minHosts[k] = max(w.minHosts[k], (x.GPUs+gpusPerHost-1)/gpusPerHost)
	}
	return w
}

// runSinglePool replays a trace on one pool of the given number of hosts.
func (w *siloWorkload) runSinglePool(ctx context.Context, t *workload.Trace, hosts int) (*sim.Outcome, error) {
	w.runs++
	return replayOn(ctx, hosts*gpusPerHost, sim.Setup{Trace: t}, work.Dynamic)
}

// sizeIsolated sets isolatedHosts.
func (w *siloWorkload) sizeIsolated(ctx context.Context) error {
	for i, name := range w.names {
		siloTrace := *w.all
		siloTrace.Tasks = nil
		gpus := 0
		for _, x := range w.all.Tasks {
			if x.Pool == name {
				siloTrace.Tasks = append(siloTrace.Tasks, x)
				gpus += x.GPUs
			}
		}
		// Search up to enough GPUs for all of the silo's tasks at once, but at most 2000 hosts.
		maxHosts := min((gpus+gpusPerHost-1)/gpusPerHost+1, 2000)
		n, _, err := fewestHosts(w.minHosts[i], maxHosts, func(n int) (*sim.Outcome, error) {
			return w.runSinglePool(ctx, &siloTrace, n)
		})
		if err != nil {
			return fmt.Errorf("silo %s: %w", name, err)
		}
		w.isolatedHosts = append(w.isolatedHosts, n)
	}
	return nil
}

// fewestHosts finds the fewest hosts between lowerLimit and upperLimit that meet siloP99. It doubles before it bisects,
// because upperLimit is usually far above the answer.
// If even upperLimit misses the target, it returns that size and its outcome.
func fewestHosts(lowerLimit, upperLimit int, run func(n int) (*sim.Outcome, error)) (int, *sim.Outcome, error) {
	try := func(n int) (*sim.Outcome, bool, error) {
		o, err := run(n)
		return o, err == nil && o.Rejected == 0 && o.WaitP99 <= siloP99.Seconds(), err
	}
	low, high := lowerLimit, lowerLimit
	best, ok, err := try(high)
	for err == nil && !ok && high < upperLimit {
		low, high = high+1, min(high*2, upperLimit)
		best, ok, err = try(high)
	}
	if err != nil || !ok {
		return high, best, err
	}
	return sim.Fewest(low, high, best, try)
}

// split divides hosts among the silos in proportion to isolatedHosts, with at least minHosts each.
func (w *siloWorkload) split(hosts int) []int {
	out := slices.Clone(w.minHosts)
	for left := hosts - stats.Sum(w.minHosts); left > 0; left-- { // Give each host to the silo furthest below its share.
		next := 0
		for i := range out {
			if float64(out[i])/float64(w.isolatedHosts[i]) < float64(out[next])/float64(w.isolatedHosts[next]) {
				next = i
			}
		}
		out[next]++
	}
	return out
}

// run replays the trace with one pool per silo. If lend is set, the pools may borrow from each other.
func (w *siloWorkload) run(ctx context.Context, sizes []int, lend bool) (*sim.Outcome, error) {
	var hosts []gpu.HostInfo
	var pools []work.Pool
	for i, n := range sizes {
		p := work.Pool{Name: w.names[i], Hosts: []string{fmt.Sprintf("s%02d-*", i)}}
		siloHosts, err := namedHosts(fmt.Sprintf("s%02d", i), n*gpusPerHost)
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, siloHosts...)
		if lend {
			// Borrow once more than one task is queued, from any other silo.
			p.BacklogThreshold = 1
			p.BorrowFrom = slices.Concat(w.names[i+1:], w.names[:i])
		}
		pools = append(pools, p)
	}
	w.runs++
	return sim.Run(ctx, sim.Setup{Trace: w.all, Hosts: hosts, Pools: pools}, work.Dynamic)
}
