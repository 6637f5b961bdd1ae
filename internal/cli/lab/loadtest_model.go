package lab

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/lab/loadtest"
)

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
func rejectFlags(f *pflag.FlagSet, why string, names ...string) error {
	for _, name := range names {
		if f.Changed(name) {
			return base.Usagef("--%s %s", name, why)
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
		o.Queries = 662 // the fewest in which early stopping accepts one late query
	}
	switch {
	case o.Model == "":
		return base.Usagef("--model is empty: expected a name from gpupool models")
	case o.Scenario != loadtest.Server && o.Scenario != loadtest.Offline:
		return base.Usagef("--scenario %s is for task submission: with --model use server or offline", o.Scenario)
	case o.TTFT <= 0 || o.TPOT <= 0:
		return base.Usagef("expected a positive --ttft and --tpot, got %s and %s", o.TTFT, o.TPOT)
	case o.PromptTokens < 1 || o.OutputTokens < 2 || max(o.PromptTokens, o.OutputTokens) > maxTokens:
		return base.Usagef("expected --prompt-tokens from 1 and --output-tokens from 2, up to %d, got %d and %d", maxTokens, o.PromptTokens, o.OutputTokens)
	case o.Scenario == loadtest.Offline:
		if err := rejectFlags(f, "applies only to --scenario server", "qps", "ttft", "tpot"); err != nil {
			return err
		}
	}
	return rejectFlags(f, "is for task submission, and cannot be used with --model", "bound", "shapes", "tenant", "pool", "run", "keep", "soak")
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
	var result *loadtest.ModelResult
	err = a.measure("loadtest", report, func(progress func(done, total int)) (_ finding, err error) {
		o.Progress = progress
		o.OnTrial = func(t loadtest.Trial) {
			if base.OnTerminal(a.Err) {
				fmt.Fprint(a.Err, "\r\x1b[K") // Clear the progress bar.
			}
			fmt.Fprintln(a.Err, t)
		}
		result, err = run(ctx, api, o)
		return result, err
	})
	if err == nil && !result.Passed() {
		return base.Exit(base.ExitFailure)
	}
	return err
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
	fmt.Fprintln(a.Err, "starting and timing the models first; gpupool models shows the progress")
	var result *loadtest.ReplayResult
	err = a.measure("loadtest", report, func(progress func(done, total int)) (_ finding, err error) {
		o.Progress = progress
		result, err = loadtest.Replay(ctx, api, o)
		return result, err
	})
	if err == nil && !result.Passed() {
		return base.Exit(base.ExitFailure)
	}
	return err
}
