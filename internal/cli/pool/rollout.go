package pool

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// rolloutCmd returns gpupool rollout. A pool's mode is static (tasks hold whole GPUs until they end), dynamic (GPUs are
// shared, and idle ones are lent), or shadow (like static, with a report of what dynamic would have done).
func (a *app) rolloutCmd() *cobra.Command {
	status := &cobra.Command{
		Use:   "status",
		Short: "Show the running rollout, else the last one",
		Args:  cobra.NoArgs,
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, _ []string) (apitype.Rollout, error) {
			return api.Rollout(ctx)
		}, rolloutText),
	}
	var keep bool
	stop := &cobra.Command{
		Use:   "stop",
		Short: "Stop the rollout and roll back its changes",
		Args:  cobra.NoArgs,
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, _ []string) (apitype.Rollout, error) {
			return api.StopRollout(ctx, keep)
		}, rolloutText),
	}
	stop.Flags().BoolVar(&keep, "keep", false, "keep the modes that it has set")
	c := cmdenv.GroupCmd("rollout", "Change pool modes in stages, with automatic rollback", a.rolloutStartCmd(), status, stop)
	c.Long = `Changes the mode of pools, or of tenants in one pool, one at a time. Each step is measured for a
baseline period in the old mode and a trial period in the new one. If tasks wait longer or fail
more often than allowed, or the pool's guard falls back to static, every change is rolled back.
See docs/idle.md.`
	return c
}

func (a *app) rolloutStartCmd() *cobra.Command {
	var spec apitype.RolloutSpec
	var pool string
	c := &cobra.Command{
		Use:   "start",
		Short: "Start a rollout",
		Args:  cobra.NoArgs,
		Example: `  gpupool rollout start --pools a,b
  gpupool rollout start --pool a --tenants x,y --step 2h`,
		PreRunE: func(*cobra.Command, []string) error {
			if pool != "" {
				spec.Pools = append(spec.Pools, pool)
			}
			if len(spec.Pools) == 0 {
				return cmdenv.Usagef("a rollout needs pools: give --pools a,b, or --pool a with --tenants x,y")
			}
			_, err := work.ParseDuration(spec.Step)
			if err != nil {
				return cmdenv.Usagef("invalid --step %q: expected a duration such as 1h", spec.Step)
			}
			return nil
		},
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, _ []string) (apitype.Rollout, error) {
			return api.StartRollout(ctx, spec)
		}, rolloutText),
	}
	f := c.Flags()
	f.StringSliceVar(&spec.Pools, "pools", nil, "pools to change, in this order")
	f.StringVar(&pool, "pool", "", "the pool of --tenants")
	f.StringSliceVar(&spec.Tenants, "tenants", nil, "tenants to change, in this order (default: the whole pool at once)")
	f.StringVar(&spec.Mode, "to", "dynamic", "the new mode: dynamic or shadow")
	f.StringVar(&spec.Step, "step", "1h", "length of each baseline and each trial")
	f.Float64Var(&spec.MaxWaitRatio, "max-wait-ratio", 1.2, "allowed mean wait, as a multiple of the baseline's, plus 10 s")
	f.Float64Var(&spec.MaxMoreFailures, "max-more-failures", 0.05, "allowed increase of the failure rate, from 0 to 1")
	cmdenv.CompleteFlagValues(c, "to", "dynamic", "shadow")
	return c
}

func rolloutText(w io.Writer, r apitype.Rollout, _ bool) {
	indent := ""
	for _, line := range r.Summary {
		fmt.Fprintln(w, indent+format.Printable(line))
		indent = "  "
	}
}
