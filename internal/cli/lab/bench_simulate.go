package lab

import (
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/lab/bench"
)

func (a *app) benchSimulateCmd() *cobra.Command {
	var report string
	var o bench.SimulateOptions
	c := &cobra.Command{
		Use: "simulate", Short: "Measure the simulator's throughput on generated tasks", Args: cobra.NoArgs,
		Long: `Generates tasks for several clusters and simulates each cluster on one core, with the engine that
the server uses. The journal, the API, real processes and real GPUs are not measured.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := positive(map[string]int{"--tasks": o.Tasks, "--clusters": o.Clusters}); err != nil {
				return err
			}
			return a.measure("simulate", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return bench.Simulate(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.IntVar(&o.Tasks, "tasks", 1_000_000, "total number of tasks")
	f.IntVar(&o.Clusters, "clusters", 4, "number of clusters that share them")
	f.StringVar(&o.Hosts, "hosts", "200x8xH100-80GB", "shape of each cluster")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for the generated tasks")
	withReport(c, &report)
	return c
}
