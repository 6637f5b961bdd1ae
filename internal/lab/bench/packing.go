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
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Parameters of the experiment in the Fragmentation Gradient Descent (FGD) paper; see Packing.
const (
	milliGPU           = 1000
	arrivalNumerator   = 13 // tasks arrive until they request 13/10 of the GPUs
	arrivalDenominator = 10
	firstSeed          = 42        // the published seeds are 42 to 51
	baselineSeeds      = 3         // seeds for the baselines and the bound, which vary by only 0.1 points
	maxOffered         = 2_000_000 // tasks in one run; the published lists make up to 13,000
	policyFGD          = "FGD"     // as published.csv names it
)

// PackingOptions configures Packing.
type PackingOptions struct {
	Trace     string   // directory with a node list, pod lists and published.csv
	Seeds     int      // runs per workload
	Workloads []string // names of pod lists; none = all
	Rules     []string // baselines from PackingRules, or "all" or "none"; empty = PackingRules
	Progress  func(done, total int)
}

// PackingResult is the packing experiment's outcome. Allocations are percent of all GPUs of the cluster.
type PackingResult struct {
	Experiment        string            `json:"experiment"`
	Trace             string            `json:"trace"`
	Hosts             int               `json:"hosts"`
	GPUs              int               `json:"gpus"`
	Seeds             int               `json:"seeds"`
	Arrival           float64           `json:"arrival"` // requested GPUs / cluster GPUs
	Workloads         []PackingWorkload `json:"workloads"`
	MarginOverFGDMean *float64          `json:"above_published_fgd_mean"` // over the workloads that have a published figure; null without
	MarginOverFGDMin  *float64          `json:"above_published_fgd_min"`
	WallS             float64           `json:"wall_s"`
	Notes             []string          `json:"notes"`
}

// PackingWorkload is the outcome for one pod list.
type PackingWorkload struct {
	Name          string             `json:"name"`
	TasksOffered  int                `json:"tasks_offered"` // mean over the seeds
	Published     map[string]float64 `json:"published"`     // mean by policy, as published.csv names it
	Baselines     map[string]Spread  `json:"baselines"`     // by rule
	Gpupool       float64            `json:"gpupool"`
	GpupoolSD     float64            `json:"gpupool_sd"`
	GpupoolSeeds  []float64          `json:"gpupool_seeds"`
	UpperBound    float64            `json:"upper_bound"`         // mean over the first baselineSeeds
	MarginOverFGD *float64           `json:"above_published_fgd"` // percentage points; null if no figure was published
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

// PackingWorkloads returns the names of the pod lists in a directory.
func PackingWorkloads(dir string) []string {
	names, _ := podLists(dir)
	return names
}

// Packing repeats the experiment of Weng et al., "Beware of Fragmentation" (USENIX ATC '23), for gpupool and the
// published rules. It offers tasks that request 1.3 times the cluster's GPUs, and measures the allocated fraction.
// Tasks never end, and a task that does not fit is skipped.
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
	r := &PackingResult{
		Experiment: "packing",
		Trace:      o.Trace,
		Hosts:      len(in.hosts),
		GPUs:       in.gpus(),
		Seeds:      o.Seeds,
		Arrival:    float64(arrivalNumerator) / arrivalDenominator,
	}
	for i, w := range in.workloads {
		r.Workloads = append(r.Workloads, w.summary(rules, runs[i*o.Seeds:(i+1)*o.Seeds]))
	}
	r.setMargins()
	r.Notes = packingNotes(r, rules)
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// packingRules parses PackingOptions.Rules.
func packingRules(names []string) ([]published.Rule, error) {
	switch {
	case len(names) == 0, slices.Equal(names, []string{"all"}):
		return published.Rules(), nil
	case slices.Equal(names, []string{"none"}):
		return nil, nil
	}
	for _, name := range names {
		if !slices.Contains(PackingRules(), name) {
			return nil, optionErrorf("rule %q is not known: there are %s, all (alone), none (alone)",
				name, strings.Join(PackingRules(), ", "))
		}
	}
	return slices.DeleteFunc(published.Rules(), func(r published.Rule) bool { return !slices.Contains(names, string(r)) }), nil
}

// check rejects a pod list whose requests are so small that a run would need over maxOffered tasks.
func (w *packingWorkload) check(path string, gpus int) error {
	requested := 0
	for i := range w.pods {
		requested += w.pods[i].TotalMilli()
	}
	targetMilli := gpus * milliGPU / arrivalDenominator * arrivalNumerator
	// A run needs about targetMilli/requested copies of the list. The comparison is multiplied out to avoid a division.
	if requested == 0 || float64(targetMilli)*float64(len(w.pods)) > maxOffered*float64(requested) {
		return &workload.Error{
			Path: path,
			Msg: fmt.Sprintf("its %d pods request %.3f GPUs: too little to reach 1.3 times the %d GPUs of %s with %d pods",
				len(w.pods), float64(requested)/milliGPU, gpus, filepath.Dir(path), maxOffered),
		}
	}
	return nil
}

// arrivals returns the published task sequence: all pods shuffled, then pods sampled with replacement up to 1.3
// times the GPUs. A list that already exceeds that is truncated after shuffling.
func arrivals(pods []published.Task, gpus int, rng *rand.Rand) []published.Task {
	// To stay in integers, compare 10 times the requested GPUs with 13 times the capacity.
	limit := gpus * milliGPU * arrivalNumerator
	requested := 0 // thousandths of a GPU
	out := slices.Clone(pods)
	rng.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	for i := range out {
		requested += out[i].TotalMilli()
		if requested*arrivalDenominator > limit {
			return out[:i]
		}
	}
	for {
		x := pods[rng.IntN(len(pods))]
		if (requested+x.TotalMilli())*arrivalDenominator > limit {
			return out
		}
		requested += x.TotalMilli()
		out = append(out, x)
	}
}

// packingRun is the outcome of one workload and seed, in percent of the GPUs.
type packingRun struct {
	offered int // the number of tasks
	bound   float64
	gpupool float64
	rules   []float64
}

// runAll runs every workload with every seed, several at a time, and returns the runs by workload, then seed.
func (in *packingInput) runAll(ctx context.Context, o PackingOptions, rules []published.Rule) ([]packingRun, error) {
	runs := len(in.workloads) * o.Seeds
	// Progress counts one step for gpupool in every run, and one for each rule in the runs that include baselines.
	counter := scenario.NewCounter(runs+len(in.workloads)*min(o.Seeds, baselineSeeds)*len(rules), o.Progress)
	return scenario.Run(ctx, runs, nil, func(ctx context.Context, i int) (packingRun, error) {
		return in.run(ctx, &in.workloads[i/o.Seeds], rules, i%o.Seeds, counter)
	})
}

// run offers the tasks of the nth seed to gpupool and, for the first baselineSeeds, to every rule. All get the
// hosts in the same order, because it breaks ties.
func (in *packingInput) run(ctx context.Context, w *packingWorkload, rules []published.Rule, n int, counter *scenario.Counter) (packingRun, error) {
	seed := firstSeed + uint64(n)
	tasks := arrivals(w.pods, in.gpus(), stats.NewRand(seed, 0))
	order := func() *rand.Rand { return stats.NewRand(seed, 1) }
	percentAllocated := func(c packer) float64 {
		for i := 0; i < len(tasks) && ctx.Err() == nil; i++ {
			c.Place(tasks[i])
		}
		counter.Add(1)
		return float64(c.Allocated()) / float64(in.gpus()*milliGPU) * 100
	}
	out := packingRun{offered: len(tasks)}
	if n < baselineSeeds {
		out.bound = packingBound(in.hosts, tasks)
		for _, rule := range rules {
			// New first shuffles the hosts with Perm, so a fresh generator gives it the same host order as gpupool.
			c, err := published.New(rule, in.hosts, w.pods, order())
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

// packingPool names the experiment's only pool and tenant.
const packingPool = "default"

// packingCluster is the experiment's cluster as gpupool sees it.
type packingCluster struct {
	*placement.Cluster
	offered work.TaskID // counts the tasks offered, and so gives each its ID
}

// newPackingCluster adds the hosts in the given order. GPU models have no MIG or memory size, because the
// experiment counts only thousandths of a GPU.
func newPackingCluster(hosts []published.Host, order []int) (*packingCluster, error) {
	var models []*gpu.Geometry
	for _, h := range hosts {
		if !slices.ContainsFunc(models, func(g *gpu.Geometry) bool { return g.Model.Key == h.Model }) {
			models = append(models, gpu.NewGeometry(gpu.Model{Key: h.Model}))
		}
	}
	c := placement.NewCluster(models)
	c.MaxSharers = milliGPU // effectively unlimited, as published
	for _, i := range order {
		h := hosts[i]
		info := sim.FakeHost(workload.Host{
			Name:      fmt.Sprintf("host-%d", i),
			GPUs:      h.GPUs,
			Model:     h.Model,
			CPUMilli:  h.CPUMilli,
			MemoryMiB: h.MemMiB,
		})
		if err := c.CheckHost(info); err != nil {
			return nil, err
		}
		c.SetUsable(c.AddHost(info, packingPool).Number, true /* up */, false /* cordoned */)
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
	r.GPUs = t.GPUs
	if t.GPUs == 1 && t.Milli < milliGPU {
		r.GPUs = 0
		r.Milli = t.Milli
		r.Isolation = work.IsolationShared
	}
	// Lists name the same models in several orders, and some twice.
	r.Models = slices.Compact(slices.Sorted(slices.Values(t.Models)))
	return r
}

// Allocated returns how much of the GPUs is taken, in thousandths of one.
func (c *packingCluster) Allocated() (milli int64) {
	for _, g := range c.GPUs {
		milli += int64(g.AllocatedMilli)
	}
	return milli
}
