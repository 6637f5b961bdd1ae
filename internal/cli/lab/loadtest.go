package lab

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/loadtest"
)

// maxLoadClients limits the connections that one machine opens.
const maxLoadClients = 10_000

func (a *app) loadtestCmd() *cobra.Command {
	var o loadtest.Options
	var model loadtest.ModelOptions
	var scenario, report string
	var soak int
	var replay bool
	c := &cobra.Command{
		Use:   "loadtest",
		Short: "Load test a model or task submission, with MLPerf's LoadGen scenarios",
		Args:  cobra.NoArgs,
		Long: `With --model, streams chat completions and measures time to first token (TTFT) and time per output
token (TPOT):

  server (default)  Poisson arrivals              highest rate with p99 within --ttft and --tpot
  offline           --clients requests at a time  tokens per second

With --replay, sends the workload of "lab bench models" to all chat models, or to those that --model
lists, and shows good requests and latencies beside the simulator's prediction for this server.

Otherwise, submits tasks and measures the time until each is acknowledged:

  single-stream      one submission at a time     p90
  multi-stream       eight submissions at a time  p99 of the slowest of eight
  server             Poisson arrivals at --qps    p99 within --bound
  offline (default)  --clients at a time          acknowledged per second

The tasks are held, so nothing runs, and are cancelled once acknowledged. The verdict is LoadGen's,
and the exit code is 1 if the run is invalid. See docs/loadtest.md.`,
		Example: `  gpupool loadtest --model chat
  gpupool loadtest --model chat --qps 20 --ttft 500ms --tpot 30ms --duration 10m
  gpupool loadtest --replay
  gpupool loadtest --scenario server --qps 500 --bound 50ms
  gpupool loadtest --soak 1000000`,
		RunE: func(c *cobra.Command, _ []string) error {
			o.Scenario = loadtest.Scenario(scenario)
			if err := checkLoad(o, soak); err != nil {
				return err
			}
			model.Options = o
			if replay {
				return a.runReplay(c.Context(), c.Flags(), model, report)
			}
			if c.Flags().Changed("model") {
				return a.runModelLoad(c.Context(), c.Flags(), model, report)
			}
			if err := rejectFlags(c.Flags(), "needs --model", "ttft", "tpot", "prompt-tokens", "output-tokens"); err != nil {
				return err
			}
			return a.runLoad(c.Context(), o, soak, report)
		},
	}
	f := c.Flags()
	registerModelLoadFlags(f, &model)
	f.BoolVar(&replay, "replay", false, "replay the model benchmark's workload, for 10m at 0.037 requests/s for each model by default")
	f.StringVar(&scenario, "scenario", string(loadtest.Offline), "single-stream, multi-stream, server (default for a model) or offline")
	registerLoadFlags(f, &o)
	f.IntVar(&soak, "soak", 0, "submit and cancel this many tasks, and show the server's memory")
	f.StringVar(&report, "report", "", "write an HTML report to this file")
	cmdenv.CompleteFlagValues(c, "scenario", "single-stream", "multi-stream", "server", "offline")
	cmdenv.CompleteFlagValues(c, "shapes", "plain", "training", "inference", "mixed")
	return c
}

func registerLoadFlags(f *pflag.FlagSet, o *loadtest.Options) {
	f.IntVar(&o.Clients, "clients", 64, "concurrent clients, in offline and --soak")
	f.DurationVar(&o.Duration, "duration", time.Minute, "minimum duration of a run; MLPerf's rules ask for 10m")
	f.IntVar(&o.Queries, "queries", 100, "minimum queries of a run; 662 for a model in server")
	f.Float64Var(&o.QPS, "qps", 100, "arrival rate in server; searched for a model unless given")
	f.DurationVar(&o.LatencyLimit, "bound", 100*time.Millisecond, "limit of the p99 submission latency, in server")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for arrival times and shapes")
	f.StringVar(&o.Shapes, "shapes", "plain", "task sizes: plain (one GPU), or MLPerf's training, inference or mixed")
	f.StringVar(&o.Tenant, "tenant", "", "tenant to submit for; an admin must name one")
	f.StringVar(&o.Pool, "pool", "", "pool to submit to (default the first)")
	f.BoolVar(&o.RunTasks, "run", false, "run the tasks instead of holding them")
	f.BoolVar(&o.KeepTasks, "keep", false, "leave the tasks in the queue")
}

func (a *app) runLoad(ctx context.Context, o loadtest.Options, soak int, report string) error {
	// Retries and new connections would be measured as latency.
	api, err := a.Connect(client.WithRetry(0), client.WithIdleConnections(max(o.Clients, 64)))
	if err != nil {
		return err
	}
	if o.PoolSize, err = poolCapacity(ctx, api, o.Pool); err != nil {
		return err
	}
	return a.measure("loadtest", report, &o.Progress, func() (result, error) {
		if soak > 0 {
			return loadtest.RunSoak(ctx, api, o, soak, api.Memory)
		}
		return loadtest.Run(ctx, api, o)
	})
}

func checkLoad(o loadtest.Options, soak int) error {
	switch {
	case !slices.Contains(loadtest.Scenarios(), o.Scenario):
		return cmdenv.Usagef("unknown --scenario %s: use single-stream, multi-stream, server or offline", o.Scenario)
	case !slices.Contains([]string{"plain", "training", "inference", "mixed"}, o.Shapes):
		return cmdenv.Usagef("unknown --shapes %s: use plain, training, inference or mixed", o.Shapes)
	case o.Clients < 1 || o.Clients > maxLoadClients:
		return cmdenv.Usagef("--clients %d is out of range: expected 1 to %d", o.Clients, maxLoadClients)
	case o.Duration <= 0 || o.LatencyLimit <= 0 || !(o.QPS >= 1e-3 && o.QPS <= 1e6):
		return cmdenv.Usagef("expected a positive --duration and --bound, and a --qps from 0.001 to 1000000, got %s, %s and %g",
			o.Duration, o.LatencyLimit, o.QPS)
	case soak < 0:
		return cmdenv.Usagef("--soak %d is out of range: expected 1 or more", soak)
	case soak > 0 && (o.RunTasks || o.KeepTasks):
		return cmdenv.Usagef("--soak cancels what it submits: leave out --run and --keep")
	}
	return requirePositive(map[string]int{"--queries": o.Queries})
}

// poolCapacity measures a pool, or all pools if none is named. In the result, GPUs is the total, PerHost is the most
// GPUs on one host, and Hosts counts only the hosts of that size.
func poolCapacity(ctx context.Context, api *client.Client, pool string) (s loadtest.PoolSize, _ error) {
	hosts, err := client.All(api.Hosts(ctx))
	for _, h := range hosts {
		if pool != "" && h.Pool != pool {
			continue
		}
		s.GPUs += len(h.GPUs)
		switch n := len(h.GPUs); {
		case n > s.PerHost:
			s.PerHost, s.Hosts = n, 1
		case n == s.PerHost:
			s.Hosts++
		}
	}
	return s, err
}

// registerModelLoadFlags adds the flags of loadtest --model. The limits and the output length default to
// those of MLPerf Inference for Llama 3.1 8B.
func registerModelLoadFlags(f *pflag.FlagSet, o *loadtest.ModelOptions) {
	f.StringVar(&o.Model, "model", "", "model to load test, instead of task submission")
	f.DurationVar(&o.TTFT, "ttft", 2*time.Second, "limit of the p99 time to first token")
	f.DurationVar(&o.TPOT, "tpot", 100*time.Millisecond, "limit of the p99 time per output token")
	f.IntVar(&o.PromptTokens, "prompt-tokens", 128, "approximate length of each prompt")
	f.IntVar(&o.OutputTokens, "output-tokens", 128, "length of each response")
}

// rejectFlags returns a usage error if one of the flags was given.
func rejectFlags(f *pflag.FlagSet, reason string, names ...string) error {
	for _, name := range names {
		if f.Changed(name) {
			return cmdenv.Usagef("--%s %s", name, reason)
		}
	}
	return nil
}

// completeModelLoad applies the defaults that differ for a model, and checks the options.
func completeModelLoad(f *pflag.FlagSet, o *loadtest.ModelOptions) error {
	const maxTokens = 1_000_000
	if !f.Changed("scenario") {
		o.Scenario = loadtest.Server
	}
	if !f.Changed("queries") && o.Scenario == loadtest.Server {
		o.Queries = 662 // the minimum at which LoadGen's early stopping allows one query over the bound
	}
	switch {
	case o.Model == "":
		return cmdenv.Usagef("--model is empty: expected a name from gpupool models")
	case o.Scenario != loadtest.Server && o.Scenario != loadtest.Offline:
		return cmdenv.Usagef("--scenario %s is for task submission: with --model use server or offline", o.Scenario)
	case o.TTFT <= 0 || o.TPOT <= 0:
		return cmdenv.Usagef("expected a positive --ttft and --tpot, got %s and %s", o.TTFT, o.TPOT)
	case o.PromptTokens < 1 || o.OutputTokens < 2 || max(o.PromptTokens, o.OutputTokens) > maxTokens:
		return cmdenv.Usagef("expected --prompt-tokens from 1 and --output-tokens from 2, up to %d, got %d and %d",
			maxTokens, o.PromptTokens, o.OutputTokens)
	case o.Scenario == loadtest.Offline:
		if err := rejectFlags(f, "applies only to --scenario server", "qps", "ttft", "tpot"); err != nil {
			return err
		}
	}
	return rejectFlags(f, "is for task submission, and cannot be used with --model",
		"bound", "shapes", "tenant", "pool", "run", "keep", "soak")
}

func (a *app) runModelLoad(ctx context.Context, f *pflag.FlagSet, o loadtest.ModelOptions, report string) error {
	if err := completeModelLoad(f, &o); err != nil {
		return err
	}
	api, err := a.Connect(client.WithIdleConnections(maxLoadClients)) // New connections would count as latency.
	if err != nil {
		return err
	}
	run := loadtest.RunModel
	if o.Scenario == loadtest.Server && !f.Changed("qps") {
		run = loadtest.FindPeak
	}
	o.OnTrial = func(t loadtest.Trial) {
		if cmdenv.IsTerminal(a.Err) {
			fmt.Fprint(a.Err, "\r\x1b[K") // Clear the progress bar.
		}
		a.PrintErrln(t)
	}
	return a.measure("loadtest", report, &o.Progress, func() (result, error) { return run(ctx, api, o) })
}

func (a *app) runReplay(ctx context.Context, f *pflag.FlagSet, given loadtest.ModelOptions, report string) error {
	if err := rejectFlags(f, "cannot be used with --replay, which takes lengths from the benchmark and limits from each model's SLOs",
		"ttft", "tpot", "prompt-tokens", "output-tokens", "scenario", "clients", "queries", "bound", "shapes", "tenant", "pool", "run", "keep", "soak"); err != nil {
		return err
	}
	o := loadtest.ReplayOptions{Duration: 10 * time.Minute, Seed: given.Seed}
	if f.Changed("model") {
		o.Models = strings.Split(given.Model, ",")
	}
	if f.Changed("duration") {
		o.Duration = given.Duration
	}
	if f.Changed("qps") {
		o.QPS = given.QPS
	}
	api, err := a.Connect(client.WithRetry(0), client.WithIdleConnections(maxLoadClients)) // A retry would hide a failure.
	if err != nil {
		return err
	}
	a.PrintErrln("starting and timing the models first; gpupool models shows the progress")
	return a.measure("loadtest", report, &o.Progress, func() (result, error) { return loadtest.Replay(ctx, api, o) })
}
