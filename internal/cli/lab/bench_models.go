package lab

import (
	"context"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/bench"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

func (a *app) benchModelsCmd() *cobra.Command {
	var o bench.ModelsOptions
	var live bool
	var rates []float64
	liveOptions := serving.Live{GPUs: 2}
	c := &cobra.Command{
		Use:   "models",
		Short: "Measure how many GPUs a set of rarely used language models needs",
		Args:  cobra.NoArgs,
		Long: `Simulates many models on few GPUs with the production model scheduler, and finds the fewest GPUs for
95 % good requests and for 90 % SLO attainment. The baselines get the same requests: a GPU for each
model, static packing, LRU swapping, swapping between requests, and Aegaeon's policy (SOSP '25). A
lower bound is shown too.

The one-server scenarios have 40 or 100 models of 7-14B under even load, in FP8, in a skewed market,
in conversations and as LoRA adapters. The team scenarios have reasoning models, coding agents,
long prompts and mixed widths on fixed GPUs, and report their good requests. So do office (ordinary
servers), cluster (up to 1,000 models) and lab (jobs beside models). In autoscaled and daily,
gpupool chooses its GPUs. Those stand beside dedicated GPUs, static packing, an autoscaler for each
model and a split by hand, each sized to the load. selector compares gpupool's choice of a model
with an alias and with llama-swap's rule. --models skips all of these.

The others have 6 to 8 models that are always busy on one GPU, or --models models with
switches of 0.5 to 30 s. All together take over an hour; --only and --seeds select some.

--trace is a directory with genai2026 (lora_request_trace.csv) and servegen (m-small-traces.tar.gz),
or one CSV file of requests as in Aegaeon's workloads, Azure's traces or genai2026. Without it the
workloads are synthetic. Models of 7-14B stand in for the trace's: gpupool lab plan takes your own.

Not measured: real engines and real GPUs.

--live instead serves 12 real models on two fake GPUs, by gpupool and by llama.cpp's llama-server in
router mode, with the same binary and requests. It takes minutes and needs an idle machine.`,
		Example: `  gpupool lab bench models
  gpupool lab bench models --only one-server --json
  gpupool lab bench models --live --engine llama-server --gguf small.gguf`,
	}
	report := reportFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := requirePositive(map[string]int{"--models": o.Models, "--seeds": o.Seeds}); err != nil {
			return err
		}
		// The one-server and team scenarios have fixed model counts, so --models skips them unless --only is given.
		o.SkipFixedSizeScenarios = c.Flags().Changed("models") && o.Only == ""
		return a.measure("models", *report, &o.Progress, func() (result, error) {
			if live {
				return a.liveModels(c.Context(), liveOptions, rates, o.Progress)
			}
			return bench.Models(c.Context(), o)
		})
	}
	f := c.Flags()
	f.StringVar(&o.Trace, "trace", "", "directory of public traces, or a file of requests (default: synthetic)")
	f.IntVar(&o.Models, "models", 100, "number of models in the synthetic scenarios")
	f.IntVar(&o.Seeds, "seeds", 5, "number of seeds, starting at --seed; only the one-server and selector scenarios use more than their published 3 or 5")
	f.StringVar(&o.Only, "only", "", "run only scenarios with this name prefix: one-server, one-server-even, team, office, cluster, autoscaled, daily, lab, selector, active, switch, no-pause, market, night")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed")
	f.BoolVar(&live, "live", false, "run real engines on this machine")
	f.StringVar(&liveOptions.Server, "engine", "llama-server", "llama.cpp's server, with router mode, for --live")
	f.StringVar(&liveOptions.Model, "gguf", "bin/llamacpp/small.gguf", "the model that it loads, for --live")
	f.DurationVar(&liveOptions.Duration, "for", 2*time.Minute, "duration at each rate, for --live")
	f.Float64SliceVar(&rates, "rates", []float64{0.5, 0.9, 1.3}, "requests per second, for --live")
	_ = c.MarkFlagFilename("trace")
	c.MarkFlagsMutuallyExclusive("live", "trace")
	return c
}

// liveModels benchmarks twelve real models, served once by gpupool and once by llama.cpp's router.
func (a *app) liveModels(ctx context.Context, l serving.Live, rates []float64, progress func(done, total int)) (result, error) {
	const maxRate = 1000
	for _, rate := range rates {
		if math.IsNaN(rate) || rate <= 0 || rate > maxRate {
			return nil, cmdenv.Usagef("--rates: expected requests per second above 0 and at most %d, got %g", maxRate, rate)
		}
	}
	if l.Duration <= 0 {
		return nil, cmdenv.Usagef("--for: expected a positive duration such as 1m, got %s", l.Duration)
	}
	server, err := exec.LookPath(l.Server)
	if err != nil {
		server, err = exec.LookPath("./" + l.Server)
	}
	if err != nil {
		return nil, cmdenv.Usagef("cannot find the program %s: pass llama.cpp's llama-server with --engine (conda-forge and Homebrew have it as llama.cpp)", l.Server)
	}
	if _, err := os.Stat(l.Model); err != nil {
		return nil, cmdenv.Usagef("cannot find the model %s: pass a GGUF file with --gguf, or run scripts/setup.sh models in a checkout", l.Model)
	}
	if l.Server, err = filepath.Abs(server); err != nil {
		return nil, err
	}
	if l.Model, err = filepath.Abs(l.Model); err != nil {
		return nil, err
	}
	if l.Program, err = os.Executable(); err != nil {
		return nil, err
	}
	l.Models = 12
	l.Seed = 1
	l.Log = a.Err
	return bench.LiveModels(ctx, l, rates, progress)
}
