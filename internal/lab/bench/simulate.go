package bench

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// SimulateOptions set the size of the simulation. Zero values mean the defaults.
type SimulateOptions struct {
	Tasks int    // default 1,000,000
	Seed  uint64 // default 1
	Hosts string // shape of each cluster; default 200x8xH100-80GB

	// Clusters is how many clusters share the tasks evenly; each is simulated by
	// itself, as many at a time as there are cores. Default 4.
	Clusters int

	// Progress, if not nil, is called as tasks end.
	Progress func(done, total int)
}

// SimulateResult is the simulator's throughput on generated tasks. Apart from time and memory, the
// same options give the same numbers.
type SimulateResult struct {
	Experiment    string   `json:"experiment"` // "simulate"
	Tasks         int      `json:"tasks"`
	Seed          uint64   `json:"seed"`
	Hosts         string   `json:"hosts"`
	Clusters      int      `json:"clusters"`
	GPUs          int      `json:"gpus"`   // of one cluster
	Cores         int      `json:"cores"`  // used
	WallS         float64  `json:"wall_s"` // including the generation of tasks
	TasksPerS     float64  `json:"tasks_per_s"`
	TasksPerCoreS float64  `json:"tasks_per_core_s"`
	DecisionsPerS float64  `json:"decisions_per_s"`
	PeakMiB       float64  `json:"peak_memory_mib"`
	Succeeded     int      `json:"succeeded"`
	Failed        int      `json:"failed"` // every task that did not succeed
	WaitMean      float64  `json:"wait_mean_s"`
	WaitP99       float64  `json:"wait_p99_s"`  // the highest of the clusters'
	Utilisation   float64  `json:"utilisation"` // requested GPU hours over available GPU hours
	VirtualDays   float64  `json:"virtual_days"`
	Notes         []string `json:"notes"`
}

// maxSimulated limits the tasks of one run, which take about half a kilobyte each.
const maxSimulated = 100_000_000

func (o SimulateOptions) withDefaults() (SimulateOptions, []gpu.HostInfo, error) {
	o.Tasks = cmp.Or(o.Tasks, 1_000_000)
	o.Seed = cmp.Or(o.Seed, 1)
	o.Hosts = cmp.Or(o.Hosts, "200x8xH100-80GB")
	o.Clusters = cmp.Or(o.Clusters, min(4, max(o.Tasks, 1)))
	if o.Tasks < 1 || o.Tasks > maxSimulated {
		return o, nil, optionErrorf("%d tasks is out of range: expected 1 to %d", o.Tasks, maxSimulated)
	}
	if o.Clusters < 1 || o.Clusters > o.Tasks || o.Clusters > maxClusters {
		return o, nil, optionErrorf("%d clusters is out of range: expected 1 to %d, and no more than tasks", o.Clusters, maxClusters)
	}
	hosts, err := sim.ParseHosts(o.Hosts)
	if err != nil {
		err = &OptionError{err.Error()}
	}
	return o, hosts, err
}

// simulateGC is the GOGC percentage during the simulation.
const simulateGC = 300

// maxClusters limits the clusters of one run.
const maxClusters = 1000

// Simulate generates tasks and simulates them in dynamic mode, in which GPUs are partitioned and shared.
func Simulate(ctx context.Context, o SimulateOptions) (*SimulateResult, error) {
	o, hosts, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	began := time.Now()
	// Collecting garbage less often doubles the memory use and saves about 10 % of the run time.
	defer debug.SetGCPercent(debug.SetGCPercent(simulateGC))
	outs, err := o.run(ctx, hosts)
	if err != nil {
		return nil, err
	}
	wall := time.Since(began).Seconds()
	peak, memoryNote := peakMemory()
	r := &SimulateResult{
		Experiment: "simulate",
		Seed:       o.Seed,
		Hosts:      o.Hosts,
		Clusters:   o.Clusters,
		GPUs:       sim.GPUCount(hosts),
		Cores:      min(o.Clusters, runtime.GOMAXPROCS(0)),
		WallS:      wall,
		PeakMiB:    peak,
		Notes:      append(simulateNotes(), memoryNote),
	}
	decisions := 0
	var used, available float64 // GPU hours
	for _, out := range outs {
		r.Tasks += out.Tasks
		decisions += out.Decisions
		r.Succeeded += out.Finished
		r.WaitMean += out.WaitMean * float64(out.Tasks)
		r.WaitP99 = max(r.WaitP99, out.WaitP99)
		r.VirtualDays = max(r.VirtualDays, out.SimulatedTime.Hours()/24)
		used += out.HoursUsed
		available += float64(r.GPUs) * out.SimulatedTime.Hours()
	}
	r.Failed = r.Tasks - r.Succeeded
	r.WaitMean /= float64(r.Tasks)
	r.TasksPerS = float64(r.Tasks) / wall
	r.DecisionsPerS = float64(decisions) / wall
	r.TasksPerCoreS = r.TasksPerS / float64(r.Cores)
	if available > 0 {
		r.Utilisation = used / available
	}
	return r, nil
}

// run simulates the clusters, as many at a time as there are cores.
func (o SimulateOptions) run(ctx context.Context, hosts []gpu.HostInfo) ([]*sim.Outcome, error) {
	counter := scenario.NewCounter(o.Tasks, o.Progress)
	return scenario.Run(ctx, o.Clusters, nil, func(ctx context.Context, i int) (*sim.Outcome, error) {
		n := o.Tasks*(i+1)/o.Clusters - o.Tasks*i/o.Clusters // an even split that loses no remainder
		trace := generateTasks(n, o.Seed*maxClusters+uint64(i), sim.GPUCount(hosts))
		return sim.Run(ctx, sim.Setup{Trace: trace, Hosts: hosts, Progress: counter.Part()}, work.Dynamic)
	})
}

func simulateNotes() []string {
	return []string{
		fmt.Sprintf("generated: Poisson arrivals whose rate swings by %.0f %% each day, "+
			"at a mean load of %g of the cluster (Helios had 67 %% of its GPUs allocated); "+
			"lognormal durations, median %s, sigma %g, at most %s; %s; %d tenants, the first the busiest; "+
			"10 %% high, 60 %% normal, 30 %% low priority",
			100*diurnalAmplitude, generatedLoad, work.FormatDuration(medianDuration), sigmaDuration,
			work.FormatDuration(maxDuration), sizeMixText, generatedTenants),
		"included: generating the tasks, and for each its submission, placement, slice creation, start, " +
			"end and release through the engine and the fake GPUs of gpupool lab simulate",
		fmt.Sprintf("each cluster is simulated by itself on one core: nothing is shared between them; the garbage collector runs at GOGC=%d", simulateGC),
		"not included: a journal on disk, JSON, real processes and real GPUs; " +
			"there is one pool without limits or TTLs, and no faults are injected",
	}
}

// peakMemory returns the process's peak memory in MiB, and a note on its source.
func peakMemory() (mib float64, note string) {
	if mib := stats.PeakResidentMiB(os.Getpid()); mib > 0 {
		return mib, "peak memory: VmHWM of /proc/self/status, the peak resident set size of the process"
	}
	sample := []metrics.Sample{{Name: "/memory/classes/total:bytes"}}
	metrics.Read(sample)
	return float64(sample[0].Value.Uint64()) / (1 << 20), "peak memory: the memory mapped by the Go runtime, which rarely shrinks"
}

// Page shows the result as a table.
func (r *SimulateResult) Page(bool) htmlreport.Page {
	return htmlreport.Page{
		Title: fmt.Sprintf("%d generated tasks", r.Tasks),
		Intro: []string{fmt.Sprintf("Simulated on %d clusters of %s, on %d cores.", r.Clusters, r.Hosts, r.Cores)},
		Sections: []htmlreport.Section{{Head: []string{"", "value"}, Rows: [][]string{
			{"tasks", fmt.Sprint(r.Tasks)},
			{"succeeded", fmt.Sprint(r.Succeeded)},
			{"clusters", fmt.Sprintf("%d of %d GPUs", r.Clusters, r.GPUs)},
			{"time", fmt.Sprintf("%.2f s on %d cores", r.WallS, r.Cores)},
			{"tasks per second", fmt.Sprintf("%.0f", r.TasksPerS)},
			{"tasks per second of one core", fmt.Sprintf("%.0f", r.TasksPerCoreS)},
			{"peak memory", fmt.Sprintf("%.0f MiB", r.PeakMiB)},
			{"virtual time", fmt.Sprintf("%.1f days", r.VirtualDays)},
			{"GPUs in use", htmlreport.Percent(r.Utilisation)},
			{"wait, mean", fmt.Sprintf("%.1f s", r.WaitMean)},
			{"wait, 99th percentile", fmt.Sprintf("%.1f s", r.WaitP99)},
		}}},
		Notes: r.Notes,
	}
}
