package lab

import (
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/lab/bench"
)

func (a *app) benchElasticCmd() *cobra.Command {
	var report string
	var o bench.ElasticOptions
	c := &cobra.Command{
		Use: "elastic", Short: "Measure the GPUs saved by lending idle ones, and what it costs", Args: cobra.NoArgs,
		Long: `Replays workloads with mostly idle GPUs through the production engine, on fake hardware in virtual
time: a model market, notebooks that lend to training, a company's silos, and training with
published utilisation. Each runs once partitioned, and once pooled on the fewest GPUs that suffice.

--trace is a directory that holds serving, itp, philly, openb and utilisation. Without serving, the
market is synthetic; silos and training are skipped if their traces are missing. The table shows
which targets were met, and gives a bound or a reason for each miss. Misses do not affect the exit
code.

Not measured: a journal on disk, the API, real processes and real GPUs.`,
		Example: `  gpupool lab bench elastic
  gpupool lab bench elastic --trace $TRACES --report elastic.html`,
		RunE: func(c *cobra.Command, _ []string) error {
			return a.measure("elastic", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.Elastic(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.StringVar(&o.Trace, "trace", "", "directory of public traces (default: synthetic workloads only)")
	f.StringSliceVar(&o.Only, "only", nil, "only these scenarios (default all)")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed")
	withReport(c, &report)
	_ = c.MarkFlagDirname("trace")
	_ = c.RegisterFlagCompletionFunc("only", completeList(bench.ElasticScenarios))
	return c
}
