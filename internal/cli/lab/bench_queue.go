package lab

import (
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/lab/bench"
)

func (a *app) benchQueueCmd() *cobra.Command {
	var report string
	var o bench.QueueOptions
	c := &cobra.Command{
		Use: "queue --trace PATH", Short: "Measure queue wait under gpupool's policy and five others", Args: cobra.NoArgs,
		Long: `Replays real traces through the production engine, on fake hardware in virtual time, under six
policies: FIFO, FIFO with backfill, fair share, least attained service, shortest job first with an
oracle, and gpupool's own. All get the same tasks, cluster and start-up costs, and none may drop
work.

Clusters have hosts of 8 H100s, sized so that the trace's load is closest to each --demand. Load is
the requested GPU time divided by the cluster's GPU time from the first submission to the last.

PATH is a trace as for gpupool lab simulate, or a directory with several: itp, philly, openb (then
itp+openb is replayed too). The table shows which targets gpupool met and which it missed. Misses do
not affect the exit code.

Not measured: a journal on disk, the API, real processes and real GPUs.`,
		Example: `  gpupool lab bench queue --trace testdata/traces/itp --demand 0.85
  gpupool lab bench queue --trace $TRACES --report queue.html`,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Trace == "" {
				return base.Usagef("no trace: give --trace PATH, for example --trace testdata/traces/itp")
			}
			if len(o.Demands) == 0 {
				return base.Usagef("--demand is empty: expected shares of the cluster's GPUs, such as 0.7,0.85")
			}
			return a.measure("queue", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.Queue(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.StringVar(&o.Trace, "trace", "", "a trace, or a directory of traces")
	f.Float64SliceVar(&o.Demands, "demand", bench.DefaultDemands(), "offered loads, as fractions of the cluster's GPUs")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed, for the request shapes of itp+openb")
	withReport(c, &report)
	_ = c.MarkFlagDirname("trace")
	return c
}
