package lab

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/lab/bench"
)

func (a *app) benchCmd() *cobra.Command {
	c := base.GroupCmd("bench", "Benchmark gpupool against published policies and baselines",
		a.benchPackingCmd(), a.benchMIGCmd(), a.benchQueueCmd(), a.benchElasticCmd(), a.benchModelsCmd(), a.benchEngineCmd(), a.benchKubernetesCmd())
	c.Long = `Reproduces the experiments behind gpupool's figures: packing density, MIG rejection rate, queue wait
and scheduling throughput. No server is needed. The results of packing, mig and queue are
deterministic; timings depend on the machine.`
	c.Example = `  gpupool lab bench packing --trace /data/openb
  gpupool lab bench mig --report mig.html`
	return c
}

func withReport(c *cobra.Command, path *string) {
	c.Flags().StringVar(path, "report", "", "write an HTML report to this file")
}

func (a *app) benchPackingCmd() *cobra.Command {
	var report string
	var o bench.PackingOptions
	c := &cobra.Command{
		Use: "packing --trace DIR", Short: "Measure GPU allocation rate, compared with published results", Args: cobra.NoArgs,
		Long: `Reproduces the experiment of Weng et al., "Beware of Fragmentation" (USENIX ATC '23): a cluster is
offered tasks that request 1.3 times its GPUs. No task ends, and tasks that do not fit are dropped.
The result is the final share of GPUs allocated: by gpupool's placement, by the published policies
(--rules), and as published.

DIR holds a node list (openb_node_list_gpu_node.csv), pod lists (openb_pod_list_NAME.csv with the
columns cpu_milli,memory_mib,num_gpu,gpu_milli and optionally gpu_spec) and optionally the
published results (published.csv). Alibaba's openb lists are in
https://github.com/hkust-adsl/kubernetes-scheduler-simulator.

Not measured: queueing, task completion, preemption, quotas, isolation, GPU memory and speed.`,
		Example: `  gpupool lab bench packing --trace /data/openb
  gpupool lab bench packing --trace /data/openb --workload default --rules all --report out.html`,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Trace == "" {
				return base.Usagef("no trace: give --trace DIR, a directory with a node list and pod lists")
			}
			if o.Seeds < 1 || o.Seeds > maxBenchSeeds {
				return base.Usagef("--seeds %d is out of range: expected 1 to %d", o.Seeds, maxBenchSeeds)
			}
			return a.measure("packing", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.Packing(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.StringVar(&o.Trace, "trace", "", "directory with a node list and pod lists")
	f.IntVar(&o.Seeds, "seeds", 10, "runs of each workload; the published figures are means of 10")
	f.StringSliceVar(&o.Workloads, "workload", nil, "only these pod lists (default all)")
	f.StringSliceVar(&o.Rules, "rules", bench.DefaultPackingRules(), "published policies to run as well: "+strings.Join(bench.PackingRules(), ",")+", or all, or none")
	withReport(c, &report)
	_ = c.MarkFlagDirname("trace")
	_ = c.RegisterFlagCompletionFunc("rules", completeList(func() []string { return append(bench.PackingRules(), "all", "none") }))
	_ = c.RegisterFlagCompletionFunc("workload", completeList(func() []string { return bench.PackingWorkloads(o.Trace) }))
	return c
}

// maxBenchSeeds is more than anyone needs, and few enough to end.
const maxBenchSeeds = 1000

// completeList completes the last of several names with commas between them, by names that do not stand there yet.
func completeList(names func() []string) cobra.CompletionFunc {
	return func(_ *cobra.Command, _ []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		before := typed[:strings.LastIndex(typed, ",")+1]
		var out []cobra.Completion
		for _, n := range names() {
			if !strings.Contains(","+before, ","+n+",") && strings.HasPrefix(before+n, typed) {
				out = append(out, before+n)
			}
		}
		return out, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
	}
}

func (a *app) benchMIGCmd() *cobra.Command {
	var report string
	var o bench.MIGOptions
	c := &cobra.Command{
		Use: "mig", Short: "Measure the rejection rate of MIG requests, compared with other policies", Args: cobra.NoArgs,
		Long: `Offers streams of MIG requests to gpupool's placement and to the policies of other projects, and
counts the requests that do not fit. Arrivals and run times are random, a request that does not fit
at once is dropped, and all policies get the same streams.

Load is the demand (memory slices times run time) as a fraction of capacity.

Not measured: queueing, the time to create MIG instances, hardware, and anything the other projects
do besides placement.`,
		Example: `  gpupool lab bench mig
  gpupool lab bench mig --gpus 256 --loads 0.7,0.85 --mix small-heavy --model A100-80GB`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := positive(map[string]int{"--gpus": o.GPUs, "--seeds": o.Seeds, "--requests": o.Requests}); err != nil {
				return err
			}
			return a.measure("mig", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.MIG(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.IntVar(&o.GPUs, "gpus", 64, "cluster size in GPUs, 8 per host")
	f.Float64SliceVar(&o.Loads, "loads", []float64{0.70, 0.85, 0.95, 1.05}, "offered loads, as fractions of capacity")
	f.IntVar(&o.Seeds, "seeds", 5, "streams per load")
	f.IntVar(&o.Requests, "requests", 150_000, "measured requests per stream")
	f.StringVar(&o.Mix, "mix", "balanced", "mix of slice sizes: "+strings.Join(migMixes(), ", "))
	f.StringVar(&o.Model, "model", "H100-80GB", "GPU model with seven slices")
	withReport(c, &report)
	_ = c.RegisterFlagCompletionFunc("mix", cobra.FixedCompletions(migMixes(), cobra.ShellCompDirectiveNoFileComp))
	_ = c.RegisterFlagCompletionFunc("model", cobra.FixedCompletions(sevenSlices(), cobra.ShellCompDirectiveNoFileComp))
	return c
}

func (a *app) benchEngineCmd() *cobra.Command {
	var report string
	var o bench.EngineOptions
	c := &cobra.Command{
		Use: "engine", Short: "Measure placement throughput at several cluster sizes", Args: cobra.NoArgs,
		Long: `Measures on one core, with hosts of 8 H100s: placements per second, the memory that the state
needs, the time to choose preemption victims for an 8-GPU task on a full cluster, and the time to
find that a gang of 80 GPUs does not fit.

These are in-memory decisions. Not measured: the journal, the API, drivers, runners and process
start-up. Do not compare them with another scheduler's submit-to-start latency.`,
		Example: `  gpupool lab bench engine
  gpupool lab bench engine --gpus 1000,100000 -o json`,
		RunE: func(c *cobra.Command, _ []string) error {
			return a.measure("engine", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.Engine(c.Context(), o)
			})
		},
	}
	c.Flags().IntSliceVar(&o.GPUs, "gpus", []int{1_000, 8_000, 10_000, 100_000}, "cluster sizes in GPUs, multiples of 8")
	withReport(c, &report)
	return c
}

// migMixes is what --mix knows.
func migMixes() []string { return []string{"balanced", "small-heavy", "large-heavy"} }

// sevenSlices is the models whose board has seven compute slices.
func sevenSlices() (out []string) {
	for _, m := range gpu.Builtin() {
		if m.Slices == 7 {
			out = append(out, m.Key)
		}
	}
	return out
}

// positive refuses flags of 0, which experiments take for the default, and less.
func positive(flags map[string]int) error {
	for _, name := range slices.Sorted(maps.Keys(flags)) {
		if flags[name] < 1 {
			return base.Usagef("%s %d is out of range: expected 1 or more", name, flags[name])
		}
	}
	return nil
}
