package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/assess"
	"github.com/gpupool/gpupool/internal/lab/modelplan"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

type planFlags struct {
	simFlags
	modelplan.Options
}

func (a *app) planCmd() *cobra.Command {
	var s planFlags
	c := &cobra.Command{
		Use:   "plan {LOG | --prometheus URL | TRACE}",
		Short: "Find the fewest GPUs for a log of model requests, or a trace of tasks",
		Args:  cobra.MaximumNArgs(1),
		Long: `Replays model requests with the production scheduler. It prints the fewest GPUs for 95 % good
requests, beside static and dedicated placement, and says when more RAM or a faster disk would do.
The log is a table of time, model, prompt_tokens and completion_tokens, or that of LiteLLM,
llama-swap or gpupool models requests. Models and hosts are the running server's. With --config, no
server or weights are needed, and --hosts defaults to 1x8xH100-80GB.

For a trace of tasks, finds the smallest cluster of the given host shape on which the mean and p99
queue wait are no worse than with static allocation on the full cluster. It searches once for static
and once for pooled allocation and compares the two, so an oversized cluster does not count as a
saving. The lower bound holds for any scheduler that gives every task its full request.`,
		Example: `  gpupool lab plan requests.csv --config gpupool.yaml --hosts 2xRTX-4090 --host-memory 120GiB
  gpupool lab plan testdata/traces/itp+openb --hosts 60x8xH100-80GB`,
		RunE: func(c *cobra.Command, args []string) error {
			if (len(args) == 0) == (s.Prometheus == "") {
				return cmdenv.Usagef("expected either a file or --prometheus URL: gpupool models requests -o csv writes the server's log")
			}
			if !c.Flags().Changed("host-memory") {
				s.HostMemory = ""
			}
			bar := a.Progress("planning")
			s.Hosts, s.Progress = s.hosts, func(what string) {
				bar.Describe(what)
				_ = bar.Add(1)
			}
			p, err := a.plan(c.Context(), s, args)
			_ = bar.Exit()
			if err != nil {
				return err
			}
			return a.printResult(p)
		},
	}
	s.register(c)
	f := c.Flags()
	f.StringVar(&s.Config, "config", "", "configuration whose models the request log names")
	f.StringVar(&s.HostMemory, "host-memory", modelplan.DefaultHostMemory, "memory of each host that models may use; without --config, the server's")
	f.StringVar(&s.ReloadSpeed, "reload-speed", "", "speed at which weights reload from disk, or 0 for never (default: the server's, else 2.4GB/s)")
	f.StringVar(&s.Prometheus, "prometheus", "", "plan the past 7 days from a Prometheus that scrapes vLLM")
	for _, forModels := range []string{"config", "prometheus"} {
		c.MarkFlagsMutuallyExclusive(forModels, "scale-load")
		c.MarkFlagsMutuallyExclusive(forModels, "until")
	}
	return c
}

// plan plans for tasks if the file is a trace, and otherwise for models.
func (a *app) plan(ctx context.Context, s planFlags, args []string) (_ result, err error) {
	const seed = 1 // It is fixed, so that plans are reproducible.
	switch {
	case s.Prometheus != "":
		s.Log, err = assess.VLLMRequests(ctx, assess.Access{URL: s.Prometheus})
	case s.Config != "":
		s.Log, err = workload.ReadRequestLog(args[0], seed)
	default:
		setup, cluster, traceErr := s.setup(args[0], a.Err)
		if traceErr == nil {
			return sim.MakePlan(ctx, setup, cluster, s.Progress)
		}
		if setup.Trace != nil || s.load != 1 || s.until != 0 || errors.Is(traceErr, fs.ErrNotExist) {
			return nil, traceErr
		}
		if s.Log, err = workload.ReadRequestLog(args[0], seed); err != nil {
			err = fmt.Errorf("as a log of model requests: %w\nas a trace of tasks: %w", err, traceErr)
		}
	}
	if err == nil && s.Config == "" {
		if s.Server, err = a.Connect(); err != nil {
			err = fmt.Errorf("a plan for models needs --config or a running server: %w", err)
		}
	}
	if err != nil {
		return nil, err
	}
	return modelplan.Make(ctx, s.Options)
}
