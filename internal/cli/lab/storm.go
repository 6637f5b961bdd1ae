package lab

import (
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/lab/storm"
)

// maxStormSeeds is more than anyone has time for.
const maxStormSeeds = 10_000_000

func (a *app) stormCmd() *cobra.Command {
	var o storm.Options
	c := &cobra.Command{
		Use: "storm", Short: "Run deterministic fault simulations and check the invariants", Args: cobra.NoArgs,
		Long: `Simulates a pool from a seed, on fake hardware in virtual time, with the production engine, journal
writer and site. Injected faults: server crashes, torn journal writes, unreachable drivers and
runners, late, duplicated and reordered messages, clock jumps, and hosts and GPUs that come and go.

After each step it checks all invariants, that replaying the journal gives the same state, and that
nothing acknowledged was lost or done twice. Once the faults stop, all work must finish and nothing
may leak.

The same seeds give the same output. A failure is shrunk to a minimal sequence of steps, which
--keep saves. No server is needed. See docs/numbers.md.

Not simulated: real drivers, processes, disks and networks, and several servers at once.`,
		Example: `  gpupool lab storm --seeds 10000
  gpupool lab storm --seeds 1 --seed 1570 --keep /tmp/storm
  gpupool lab storm --seeds 1000 -o json`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := positive(map[string]int{"--seeds": o.Seeds, "--steps": o.Steps}); err != nil {
				return err
			}
			if o.Seeds > maxStormSeeds || o.Steps > maxStormSeeds {
				return base.Usagef("expected at most %d seeds and steps, got %d and %d", maxStormSeeds, o.Seeds, o.Steps)
			}
			var r *storm.Result
			err := a.measure("storm", "", func(progress func(done, total int)) (found finding, err error) {
				o.Progress = progress
				r, err = storm.Run(c.Context(), o)
				return r, err
			})
			if err == nil && r.Violations > 0 {
				return base.Exit(base.ExitFailure)
			}
			return err
		},
	}
	f := c.Flags()
	f.IntVar(&o.Seeds, "seeds", 1000, "number of simulations")
	f.Uint64Var(&o.Seed, "seed", 0, "first seed; the others follow in sequence")
	f.IntVar(&o.Steps, "steps", storm.DefaultSteps, "steps per simulation")
	f.StringVar(&o.Keep, "keep", "", "directory for a log of each failure")
	_ = c.MarkFlagDirname("keep")
	return c
}
