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

// Of silos. The week with most submissions is replayed, as a run of it takes about a
// second and the search makes dozens.
const (
	silosFor = 7 * 24 * time.Hour
	siloGang = 32               // GPUs of the largest task that is replayed: a silo must have hosts for its largest, however seldom that comes
	siloP99  = 10 * time.Minute // that all ways are held to
)

// siloed is a workload of silos.
type siloed struct {
	all   *workload.Trace
	names []string
	least []int // hosts of each, for its largest task
	size  []int // hosts of each that it needs apart
	runs  int

	dropped int     // tasks that are too large
	lost    float64 // their share of GPU hours
}

// silos compares silos on their own hosts, which lend nothing; the same in one pool; and
// silos that lend to each other.
func (o *ElasticOptions) silos(ctx context.Context, name string) (*ElasticScenario, error) {
	if !o.has(name) {
		return &ElasticScenario{Skipped: fmt.Sprintf("there is no directory %s at %q: give --trace with the public traces", name, o.Trace)}, nil
	}
	t, from, err := o.busiestWindow(name, silosFor)
	if err != nil {
		return nil, err
	}
	w := newSiloed(t)
	if err := w.apart(ctx); err != nil {
		return nil, err
	}
	sum := stats.Sum(w.size)
	static, err := w.run(ctx, w.size, false)
	if err != nil {
		return nil, err
	}
	common, one, err := fewestHosts(slices.Max(w.least), sum, func(n int) (*sim.Outcome, error) { return w.one(ctx, w.all, n) })
	if err != nil {
		return nil, err
	}
	lent, pooled, err := fewestHosts(stats.Sum(w.least), sum, func(n int) (*sim.Outcome, error) { return w.run(ctx, w.split(n), true) })
	if err != nil {
		return nil, err
	}
	s := &ElasticScenario{Synthetic: t.Synthetic, Tasks: len(w.all.Tasks), GPUsStatic: sum * elasticEach, GPUsPooled: lent * elasticEach, GPUsCommon: common * elasticEach,
		Bound: common * elasticEach, BoundIs: "what the search found for one pool for all, in hosts of 8, at the same 99th percentile of waits; not a strict bound: waits do not fall at every step, and another order of the queue may do with fewer", Runs: w.runs}
	s.setCommon(static, pooled)
	s.setTaskFigures(static, pooled)
	s.IdleStatic, s.IdlePooled, s.UnusedStatic, s.UnusedPooled, s.MovesPerTask = nil, nil, nil, nil, nil // the trace does not say what tasks use
	s.OverCommon = ratio(float64(lent), float64(common))
	s.notes = append(s.notes, fmt.Sprintf("days %.0f to %.0f of the trace, tasks of up to %d GPUs (%d larger ones, with %.1f %% of the GPU hours, are left out), %d silos; apart needs %.2f times what one pool does, lending %.2f times; the one pool waits %.0f s at the 99th percentile, lending %.0f s",
		from.Hours()/24, (from+silosFor).Hours()/24, siloGang, w.dropped, 100*w.lost, len(w.names), float64(sum)/float64(common), float64(lent)/float64(common), one.WaitP99, pooled.WaitP99))
	return s, nil
}

func newSiloed(t *workload.Trace) *siloed {
	w := &siloed{all: t}
	all, large := 0.0, 0.0
	for i := range t.Tasks {
		hours := float64(t.Tasks[i].GPUs) * t.Tasks[i].Duration.Hours()
		if all += hours; t.Tasks[i].GPUs > siloGang {
			w.dropped, large = w.dropped+1, large+hours
		}
	}
	w.lost = large / max(all, 1e-9)
	t.Tasks = slices.DeleteFunc(t.Tasks, func(x workload.Task) bool { return x.GPUs > siloGang })
	for i := range t.Tasks {
		x := &t.Tasks[i]
		x.Pool = cmp.Or(x.Pool, x.Tenant) // the readers call ITP's clusters and Philly's virtual clusters tenants
		k := slices.Index(w.names, x.Pool)
		if k < 0 {
			k = len(w.names)
			w.names, w.least = append(w.names, x.Pool), append(w.least, 1)
		}
		w.least[k] = max(w.least[k], (x.GPUs+elasticEach-1)/elasticEach)
	}
	return w
}

// one replays a trace on hosts that all may use.
func (w *siloed) one(ctx context.Context, t *workload.Trace, hosts int) (*sim.Outcome, error) {
	w.runs++
	return replayOn(ctx, hosts*elasticEach, sim.Setup{Trace: t}, work.Dynamic)
}

// apart sizes each silo for itself.
func (w *siloed) apart(ctx context.Context) error {
	for i, name := range w.names {
		own := *w.all
		own.Tasks = nil
		gpus := 0
		for _, x := range w.all.Tasks {
			if x.Pool == name {
				own.Tasks = append(own.Tasks, x)
				gpus += x.GPUs
			}
		}
		n, _, err := fewestHosts(w.least[i], min((gpus+elasticEach-1)/elasticEach+1, 2000), func(n int) (*sim.Outcome, error) { return w.one(ctx, &own, n) })
		if err != nil {
			return fmt.Errorf("silo %s: %w", name, err)
		}
		w.size = append(w.size, n)
	}
	return nil
}

// fewestHosts finds the fewest hosts that meet siloP99. It doubles before it bisects, because most is
// far above the answer.
func fewestHosts(least, most int, run func(n int) (*sim.Outcome, error)) (int, *sim.Outcome, error) {
	good := func(n int) (*sim.Outcome, bool, error) {
		o, err := run(n)
		return o, err == nil && o.Rejected == 0 && o.WaitP99 <= siloP99.Seconds(), err
	}
	low, high := least, least
	best, ok, err := good(high)
	for err == nil && !ok && high < most {
		low, high = high+1, min(high*2, most)
		best, ok, err = good(high)
	}
	if err != nil || !ok {
		return high, best, err
	}
	return sim.Fewest(low, high, best, good)
}

// split gives each silo hosts in proportion to what it needs apart, and as many as its
// largest task needs.
func (w *siloed) split(hosts int) []int {
	out := slices.Clone(w.least)
	for left := hosts - stats.Sum(w.least); left > 0; left-- { // each to who has least of its share
		next := 0
		for i := range out {
			if float64(out[i])/float64(w.size[i]) < float64(out[next])/float64(w.size[next]) {
				next = i
			}
		}
		out[next]++
	}
	return out
}

// run replays all silos, each on hosts of its own; lending, on those of the others too.
func (w *siloed) run(ctx context.Context, sizes []int, lend bool) (*sim.Outcome, error) {
	var hosts []gpu.HostInfo
	var pools []work.Pool
	for i, n := range sizes {
		p := work.Pool{Name: w.names[i], Hosts: []string{fmt.Sprintf("s%02d-*", i)}}
		own, err := namedHosts(fmt.Sprintf("s%02d", i), n*elasticEach)
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, own...)
		if lend {
			p.AskAt = 1
			p.BorrowFrom = slices.Concat(w.names[i+1:], w.names[:i])
		}
		pools = append(pools, p)
	}
	w.runs++
	return sim.Run(ctx, sim.Setup{Trace: w.all, Hosts: hosts, Pools: pools}, work.Dynamic)
}
