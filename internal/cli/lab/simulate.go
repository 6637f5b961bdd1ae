package lab

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/storm"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// simFlags holds the flags that simulate and plan share.
type simFlags struct {
	trace  string
	hosts  string
	load   float64
	until  time.Duration
	seed   uint64
	report string
	pods   string
}

func (s *simFlags) register(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.hosts, "hosts", "", "cluster, such as 200x8xH100-80GB or 8xH100-80GB,4x4xA100-40GB (default: the trace's own, else 200x8xH100-80GB)")
	f.Float64Var(&s.load, "scale-load", 1, "scale the load: 1.3 adds 30 %, 0.5 halves it")
	f.DurationVar(&s.until, "until", 0, "stop after this much trace time, such as 48h")
	f.Uint64Var(&s.seed, "seed", 1, "random seed, for --scale-load and the request shapes of itp+openb")
	f.StringVar(&s.pods, "openb-pods", "", "openb pod list to use (default openb_pod_list_default.csv)")
	cmdenv.NormalizeFlags(c)
}

// setup reads the trace and builds the cluster. It also returns a description of the cluster.
func (s *simFlags) setup(path string, warnings io.Writer) (sim.Setup, string, error) {
	var none sim.Setup
	if s.load <= 0 || s.load > 1000 {
		return none, "", cmdenv.Usagef("--scale-load %g is out of range: expected more than 0, 1 for the trace as it is", s.load)
	}
	if s.until < 0 {
		return none, "", cmdenv.Usagef("--until %s is negative", s.until)
	}
	t, err := workload.Read(path, workload.Options{Seed: s.seed, OpenbPods: s.pods})
	if err != nil {
		return none, "", err
	}
	for _, w := range t.Warnings {
		fmt.Fprintf(warnings, "gpupool: warning: %s\n", w)
	}
	if s.load != 1 {
		t = t.Scale(s.load, s.seed)
	}
	setup := sim.Setup{Trace: t, Until: s.until, Seed: s.seed}
	if s.hosts == "" && len(t.Hosts) > 0 {
		setup.Hosts = sim.HostsOf(t)
		return setup, fmt.Sprintf("the trace's own %d hosts", len(t.Hosts)), nil
	}
	cluster := cmp.Or(s.hosts, defaultCluster)
	setup.Hosts, err = sim.ParseHosts(cluster)
	return setup, cluster, cmdenv.Usage(err)
}

const defaultCluster = "200x8xH100-80GB"

// labCmd holds the experiments, which need no server.
func (a *app) labCmd() *cobra.Command {
	return cmdenv.GroupCmd("lab", "Simulate traces, plan capacity and run benchmarks, without a server",
		a.simulateCmd(), a.planCmd(), a.benchCmd(), a.stormCmd())
}

func (a *app) simulateCmd() *cobra.Command {
	var s simFlags
	c := &cobra.Command{
		Use:   "simulate --trace PATH",
		Short: "Replay a trace with static and pooled allocation, and compare them",
		Args:  cobra.NoArgs,
		Long: `Replays a trace through the production engine in virtual time, once with static allocation (whole,
exclusive GPUs) and once pooled (the smallest slice that fits).

A trace is a directory or file of Microsoft's itp or philly, of Alibaba's openb, DIR/itp+openb
(synthetic: ITP's arrivals and durations with openb's request shapes), or a CSV with the columns
submit_s,duration_s,gpus,fraction,gpu_memory_mib,tenant,priority,name,utilisation.
Slurm's accounting data works too:

  ` + workload.SacctCommand,
		Example: `  gpupool lab simulate --trace testdata/traces/itp --hosts 60x8xH100-80GB
  gpupool lab simulate --trace testdata/traces/itp+openb --report out.html`,
		RunE: func(c *cobra.Command, _ []string) error {
			if s.trace == "" {
				return cmdenv.Usagef("no trace: give --trace PATH, for example --trace testdata/traces/itp")
			}
			setup, cluster, err := s.setup(s.trace, a.Err)
			if err != nil {
				return err
			}
			return a.measure("replaying "+setup.Trace.Name, s.report, &setup.Progress, func() (result, error) {
				return sim.Compare(c.Context(), setup, cluster)
			})
		},
	}
	s.register(c)
	c.Flags().StringVar(&s.trace, "trace", "", "trace to replay")
	c.Flags().StringVar(&s.report, "report", "", "write an HTML report with plots to this file")
	return c
}

// maxStormSeeds bounds --seeds and --steps, so that a typo does not run for ever.
const maxStormSeeds = 10_000_000

// stormCmd returns the command that runs storms, gpupool's deterministic fault simulations.
func (a *app) stormCmd() *cobra.Command {
	var o storm.Options
	c := &cobra.Command{
		Use:   "storm",
		Short: "Run deterministic fault simulations and check the invariants",
		Args:  cobra.NoArgs,
		Long: `Simulates a pool from a seed, on fake hardware in virtual time, with the production engine, journal
writer and site. Injected faults: server crashes, torn journal writes, unreachable drivers and
runners, late, duplicated and reordered messages, clock jumps, and hosts and GPUs that come and go.

After each step it checks all invariants, that replaying the journal gives the same state, and that
nothing acknowledged was lost or done twice. Once the faults stop, all work must finish and nothing
may leak.

The same seeds give the same output. A failure is shrunk to a minimal sequence of steps, which
--keep saves. No server is needed. See internal/lab/bench/README.md.

Not simulated: real drivers, processes, disks and networks, and several servers at once.`,
		Example: `  gpupool lab storm --seeds 10000
  gpupool lab storm --seeds 1 --seed 1570 --keep /tmp/storm
  gpupool lab storm --seeds 1000 -o json`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := requirePositive(map[string]int{"--seeds": o.Seeds, "--steps": o.Steps}); err != nil {
				return err
			}
			if o.Seeds > maxStormSeeds || o.Steps > maxStormSeeds {
				return cmdenv.Usagef("expected at most %d seeds and steps, got %d and %d", maxStormSeeds, o.Seeds, o.Steps)
			}
			var r *storm.Result
			err := a.measure("storm", "", &o.Progress, func() (_ result, err error) {
				r, err = storm.Run(c.Context(), o)
				return r, err
			})
			if err == nil && r.Violations > 0 {
				return cmdenv.Exit(cmdenv.ExitFailure)
			}
			return err
		},
	}
	f := c.Flags()
	f.IntVar(&o.Seeds, "seeds", 1000, "number of simulations")
	f.Uint64Var(&o.Seed, "seed", 0, "first seed; the others follow in sequence")
	f.IntVar(&o.Steps, "steps", storm.DefaultSteps, "steps per simulation")
	f.StringVar(&o.LogDir, "keep", "", "directory for a log of each failure")
	_ = c.MarkFlagDirname("keep")
	return c
}
