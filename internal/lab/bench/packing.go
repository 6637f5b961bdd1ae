package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/published"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// What the published experiment fixes.
const (
	milliGPU    = 1000
	arrivalPart = 13 // tasks are offered until they ask for 13/10 of the GPUs
	arrivalOf   = 10
	firstSeed   = 42        // the published seeds are 42 to 51
	besideSeeds = 3         // of the published rules and the bound, which only stand beside: they vary by a tenth of a point
	maxOffered  = 2_000_000 // tasks in one run; the published lists make up to 13,000
	policyFGD   = "FGD"     // as published.csv names it
)

// PackingOptions is what Packing is asked for.
type PackingOptions struct {
	Trace     string   // folder with a node list, pod lists and published.csv
	Seeds     int      // runs per workload
	Workloads []string // names of pod lists; none = all
	Rules     []string // published rules to run too, see PackingRules; none = DefaultPackingRules, "all" and "none" are understood
	Progress  func(done, total int)
}

// PackingResult is the packing experiment's outcome. Allocations are percent of all GPUs of the cluster.
type PackingResult struct {
	Experiment string            `json:"experiment"`
	Trace      string            `json:"trace"`
	Hosts      int               `json:"hosts"`
	GPUs       int               `json:"gpus"`
	Seeds      int               `json:"seeds"`
	Arrival    float64           `json:"arrival"` // GPUs asked for by all tasks offered, over those of the cluster
	Workloads  []PackingWorkload `json:"workloads"`
	AboveMean  *float64          `json:"above_published_fgd_mean"` // over the workloads that have a published figure; null without
	AboveMin   *float64          `json:"above_published_fgd_min"`
	WallS      float64           `json:"wall_s"`
	Notes      []string          `json:"notes"`
}

// PackingWorkload is the outcome for one pod list.
type PackingWorkload struct {
	Name         string             `json:"name"`
	TasksOffered int                `json:"tasks_offered"` // mean over the seeds
	Published    map[string]float64 `json:"published"`     // mean by policy, as published.csv names it
	Baselines    map[string]Spread  `json:"baselines"`     // by rule
	Gpupool      float64            `json:"gpupool"`
	GpupoolSD    float64            `json:"gpupool_sd"`
	GpupoolSeeds []float64          `json:"gpupool_seeds"`
	UpperBound   float64            `json:"upper_bound"`         // mean over the first besideSeeds
	Above        *float64           `json:"above_published_fgd"` // points; null where nothing was published
}

// Spread is the mean of several runs and their standard deviation (of a sample; 0 for one run).
type Spread struct {
	Mean float64 `json:"mean"`
	SD   float64 `json:"sd"`
}

// PackingRules returns the names of the published rules that can be run beside gpupool, the weakest first.
func PackingRules() (out []string) {
	for _, r := range published.Rules() {
		out = append(out, string(r))
	}
	return out
}

// DefaultPackingRules is what runs when no rule is named: all.
func DefaultPackingRules() []string { return PackingRules() }

// PackingWorkloads returns the names of the pod lists in a folder.
func PackingWorkloads(dir string) []string {
	names, _ := podLists(dir)
	return names
}

// Packing repeats the experiment of Weng et al., "Beware of Fragmentation" (USENIX ATC '23), with gpupool's own
// placement and with published rules: how much of a cluster's GPUs is allocated once tasks that ask for 1.3 times as
// many were offered, nothing ends, and a task that does not fit is left out.
func Packing(ctx context.Context, o PackingOptions) (*PackingResult, error) {
	began := time.Now()
	rules, err := packingRules(o.Rules)
	if err != nil {
		return nil, err
	}
	if o.Seeds < 1 {
		return nil, fmt.Errorf("%d seeds: expected 1 or more", o.Seeds)
	}
	in, err := readPacking(o.Trace, o.Workloads)
	if err != nil {
		return nil, err
	}
	runs, err := in.runAll(ctx, o, rules)
	if err != nil {
		return nil, err
	}
	r := &PackingResult{Experiment: "packing", Trace: o.Trace, Hosts: len(in.hosts), GPUs: in.gpus(), Seeds: o.Seeds,
		Arrival: float64(arrivalPart) / arrivalOf}
	for i, w := range in.workloads {
		r.Workloads = append(r.Workloads, w.summary(rules, runs[i*o.Seeds:(i+1)*o.Seeds]))
	}
	r.compare()
	r.Notes = packingNotes(r, rules)
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// packingRules understands names of rules, "all" and "none".
func packingRules(names []string) ([]published.Rule, error) {
	switch {
	case len(names) == 0, slices.Equal(names, []string{"all"}):
		return published.Rules(), nil
	case slices.Equal(names, []string{"none"}):
		return nil, nil
	}
	for _, name := range names {
		if !slices.Contains(PackingRules(), name) {
			return nil, unusable("rule %q is not known: there are %s, all (alone), none (alone)", name, strings.Join(PackingRules(), ", "))
		}
	}
	return slices.DeleteFunc(published.Rules(), func(r published.Rule) bool { return !slices.Contains(names, string(r)) }), nil
}

// check refuses a list whose pods ask for so little that offering enough of them would take for ever.
func (w *packingWorkload) check(path string, gpus int) error {
	asked := 0
	for i := range w.pods {
		asked += milliOf(&w.pods[i])
	}
	if want := gpus * milliGPU / arrivalOf * arrivalPart; asked == 0 || float64(want)*float64(len(w.pods)) > maxOffered*float64(asked) {
		return &workload.Error{Path: path, Msg: fmt.Sprintf("its %d pods ask for %.3f GPUs: too little to ask for 1.3 times the %d GPUs of %s with %d pods",
			len(w.pods), float64(asked)/milliGPU, gpus, filepath.Dir(path), maxOffered)}
	}
	return nil
}

// milliOf is what a task asks of GPUs, in thousandths of one.
func milliOf(t *published.Task) int { return t.GPUs * t.Milli }

// arrivals returns what the published experiment offers: all pods, shuffled, then pods drawn with replacement for as
// long as all together ask for at most 1.3 times the GPUs. Lists that ask for more lose pods at random instead; as they
// are shuffled, those are the last ones.
func arrivals(pods []published.Task, gpus int, rng *rand.Rand) []published.Task {
	most, asked := gpus*milliGPU*arrivalPart, 0 // in tenths of thousandths
	out := slices.Clone(pods)
	rng.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	for i := range out {
		asked += milliOf(&out[i])
	}
	if asked*arrivalOf > most {
		for asked*arrivalOf > most {
			last := len(out) - 1
			asked -= milliOf(&out[last])
			out = out[:last]
		}
		return out
	}
	for {
		x := pods[rng.IntN(len(pods))]
		if (asked+milliOf(&x))*arrivalOf > most {
			return out
		}
		asked += milliOf(&x)
		out = append(out, x)
	}
}

// packingRun is the outcome of one workload and seed, in percent of the GPUs.
type packingRun struct {
	offered int
	bound   float64
	gpupool float64
	rules   []float64
}

// runAll runs every workload with every seed, several at a time, and returns the runs by workload, then seed.
func (in *packingInput) runAll(ctx context.Context, o PackingOptions, rules []published.Rule) ([]packingRun, error) {
	runs := len(in.workloads) * o.Seeds
	counter := scenario.NewCounter(runs+len(in.workloads)*min(o.Seeds, besideSeeds)*len(rules), o.Progress)
	return scenario.Run(ctx, runs, nil, func(ctx context.Context, i int) (packingRun, error) {
		return in.run(ctx, &in.workloads[i/o.Seeds], rules, i%o.Seeds, counter)
	})
}

// run offers the tasks of the nth seed to gpupool and, for the first besideSeeds, to every rule. All get the hosts in
// the same order, because it breaks ties.
func (in *packingInput) run(ctx context.Context, w *packingWorkload, rules []published.Rule, n int, counter *scenario.Counter) (packingRun, error) {
	seed := firstSeed + uint64(n)
	tasks := arrivals(w.pods, in.gpus(), rand.New(rand.NewPCG(seed, 0)))
	order := func() *rand.Rand { return rand.New(rand.NewPCG(seed, 1)) }
	percentAllocated := func(c packer) float64 {
		for i := 0; i < len(tasks) && ctx.Err() == nil; i++ {
			c.Place(tasks[i])
		}
		counter.Add(1)
		return float64(c.Allocated()) / float64(in.gpus()*milliGPU) * 100
	}
	out := packingRun{offered: len(tasks)}
	if n < besideSeeds {
		out.bound = packingBound(in.hosts, tasks)
		for _, rule := range rules {
			c, err := published.New(rule, in.hosts, w.pods, order()) // which draws the order of hosts first
			if err != nil {
				return out, err
			}
			out.rules = append(out.rules, percentAllocated(c))
		}
	}
	c, err := newPackingCluster(in.hosts, order().Perm(len(in.hosts)))
	if err != nil {
		return out, err
	}
	out.gpupool = percentAllocated(c)
	return out, ctx.Err()
}

// packer is a cluster under one placement policy.
type packer interface {
	Place(published.Task) bool
	Allocated() int64 // thousandths of a GPU
}

// packingPool is the pool and the tenant that the experiment uses: it knows neither.
const packingPool = "default"

// packingCluster is the experiment's cluster as gpupool sees it.
type packingCluster struct {
	*placement.Cluster
	offered work.TaskID
}

// newPackingCluster makes an empty cluster of hosts in an order. Its models have no MIG and a memory that is not known:
// the experiment knows GPUs by thousandths and by name.
func newPackingCluster(hosts []published.Host, order []int) (*packingCluster, error) {
	var models []*gpu.Geometry
	for _, h := range hosts {
		if !slices.ContainsFunc(models, func(g *gpu.Geometry) bool { return g.Model.Key == h.Model }) {
			models = append(models, gpu.NewGeometry(gpu.Model{Key: h.Model}))
		}
	}
	c := placement.NewCluster(models)
	c.MaxSharers = milliGPU // as many tasks on one GPU as there are thousandths: no limit, as published
	for _, i := range order {
		h := hosts[i]
		info := sim.FakeHost(workload.Host{Name: fmt.Sprintf("host-%d", i), GPUs: h.GPUs, Model: h.Model, CPUMilli: h.CPUMilli, MemoryMiB: h.MemMiB})
		if err := c.CheckHost(info); err != nil {
			return nil, err
		}
		c.SetUsable(c.AddHost(info, packingPool).Number, true, false)
	}
	return &packingCluster{Cluster: c}, nil
}

// Place records the demand, as a pool would, and then places the task if it fits.
func (c *packingCluster) Place(t published.Task) bool {
	c.offered++
	r := requestOf(&t)
	c.RecordDemand(packingPool, r)
	parts := c.Find(placement.Query{Pool: packingPool, Tenant: packingPool, Request: r})
	if len(parts) > 0 {
		c.Take(placement.Holder{Owner: work.Owner{Task: c.offered}, Tenant: packingPool, Priority: work.Normal}, parts[0])
	}
	return len(parts) > 0
}

// requestOf turns a task into a request: less than one GPU is a share.
func requestOf(t *published.Task) work.Request {
	r := work.Request{CPUMilli: t.CPUMilli, MemMiB: t.MemMiB}
	if t.GPUs == 0 {
		return r
	}
	if r.GPUs = t.GPUs; t.GPUs == 1 && t.Milli < milliGPU {
		r.GPUs, r.Milli, r.Isolation = 0, t.Milli, work.IsolationShared
	}
	// Lists name the same models in several orders, and some twice.
	r.Models = slices.Compact(slices.Sorted(slices.Values(t.Models)))
	return r
}

// Allocated returns how much of the GPUs is taken, in thousandths of one.
func (c *packingCluster) Allocated() (milli int64) {
	for _, g := range c.GPUs {
		milli += int64(g.Milli)
	}
	return milli
}
