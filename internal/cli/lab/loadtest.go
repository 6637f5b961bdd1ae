package lab

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/base"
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
		Use: "loadtest", Short: "Load test a model or task submission, with MLPerf's LoadGen scenarios", Args: cobra.NoArgs,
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
			if model.Options = o; replay {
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
	f.IntVar(&o.Clients, "clients", 64, "concurrent clients, in offline and --soak")
	f.DurationVar(&o.Duration, "duration", time.Minute, "minimum duration of a run; MLPerf's rules ask for 10m")
	f.IntVar(&o.Queries, "queries", 100, "minimum queries of a run; 662 for a model in server")
	f.Float64Var(&o.QPS, "qps", 100, "arrival rate in server; searched for a model unless given")
	f.DurationVar(&o.Bound, "bound", 100*time.Millisecond, "limit of the p99 submission latency, in server")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for arrival times and shapes")
	f.StringVar(&o.Shapes, "shapes", "plain", "task sizes: plain (one GPU), or MLPerf's training, inference or mixed")
	f.StringVar(&o.Tenant, "tenant", "", "tenant to submit for; an admin must name one")
	f.StringVar(&o.Pool, "pool", "", "pool to submit to (default the first)")
	f.BoolVar(&o.Run, "run", false, "run the tasks instead of holding them")
	f.BoolVar(&o.Keep, "keep", false, "leave the tasks in the queue")
	f.IntVar(&soak, "soak", 0, "submit and cancel this many tasks, and show the server's memory")
	withReport(c, &report)
	_ = c.RegisterFlagCompletionFunc("scenario", cobra.FixedCompletions([]cobra.Completion{"single-stream", "multi-stream", "server", "offline"}, cobra.ShellCompDirectiveNoFileComp))
	_ = c.RegisterFlagCompletionFunc("shapes", cobra.FixedCompletions([]cobra.Completion{"plain", "training", "inference", "mixed"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

func (a *app) runLoad(ctx context.Context, o loadtest.Options, soak int, report string) error {
	// Retries and new connections would be measured as latency.
	api, err := a.Connect(client.WithRetry(0), client.WithIdleConnections(max(o.Clients, 64)))
	if err != nil {
		return err
	}
	if o.Site, err = siteOf(ctx, api, o.Pool); err != nil {
		return err
	}
	var result *loadtest.Result
	err = a.measure("loadtest", report, func(progress func(done, total int)) (_ finding, err error) {
		o.Progress = progress
		if soak > 0 {
			result, err = loadtest.RunSoak(ctx, api, o, soak, api.Memory)
		} else {
			result, err = loadtest.Run(ctx, api, o)
		}
		return result, err
	})
	if err == nil && !result.Passed() {
		return base.Exit(base.ExitFailure)
	}
	return err
}

func checkLoad(o loadtest.Options, soak int) error {
	switch {
	case !slices.Contains(loadtest.Scenarios(), o.Scenario):
		return base.Usagef("unknown --scenario %s: use single-stream, multi-stream, server or offline", o.Scenario)
	case !slices.Contains([]string{"plain", "training", "inference", "mixed"}, o.Shapes):
		return base.Usagef("unknown --shapes %s: use plain, training, inference or mixed", o.Shapes)
	case o.Clients < 1 || o.Clients > maxLoadClients:
		return base.Usagef("--clients %d is out of range: expected 1 to %d", o.Clients, maxLoadClients)
	case o.Duration <= 0 || o.Bound <= 0 || !(o.QPS >= 1e-3 && o.QPS <= 1e6):
		return base.Usagef("expected a positive --duration and --bound, and a --qps from 0.001 to 1000000, got %s, %s and %g", o.Duration, o.Bound, o.QPS)
	case soak < 0:
		return base.Usagef("--soak %d is out of range: expected 1 or more", soak)
	case soak > 0 && (o.Run || o.Keep):
		return base.Usagef("--soak cancels what it submits: leave out --run and --keep")
	}
	return positive(map[string]int{"--queries": o.Queries})
}

// siteOf measures a pool, or all pools if none is named.
func siteOf(ctx context.Context, api *client.Client, pool string) (s loadtest.Site, err error) {
	for h, err := range api.Hosts(ctx) {
		if err != nil {
			return s, err
		}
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
	return s, nil
}
