package pool

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

func modes() (out []string) {
	for _, m := range work.Modes() {
		out = append(out, string(m))
	}
	return out
}

func (a *app) poolSetCmd() *cobra.Command {
	var mode string
	c := &cobra.Command{
		Use:   "set POOL --mode MODE",
		Short: "Set a pool's mode: " + strings.Join(modes(), ", "),
		Args:  cobra.ExactArgs(1),
		Long: `Sets a pool's mode. This overrides the configuration file until the mode in that file changes.
Running tasks keep their allocation, and parked tasks stay parked until they are woken.

  static    whole, exclusive GPUs
  shadow    like static, but reports what dynamic would have done (gpupool events, gpupool pools)
  dynamic   MIG slices and fractional GPUs; idle GPUs are reclaimed

A pool that moves tasks too often falls back to static until its mode is set again.`,
		Example: "  gpupool pools set default --mode dynamic",
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if mode == "" {
				return cmdenv.Usagef("nothing to set: give --mode %s", strings.Join(modes(), "|"))
			}
			return a.setMode(ctx, api, args[0], mode)
		}),
	}
	c.Flags().StringVar(&mode, "mode", "", strings.Join(modes(), ", "))
	cmdenv.CompleteFlagValues(c, "mode", modes()...)
	return c
}

func (a *app) setMode(ctx context.Context, api *client.Client, pool, mode string) error {
	p, err := api.SetMode(ctx, pool, mode)
	if err != nil {
		return err
	}
	for warning := range strings.Lines(p.Affects) {
		a.PrintErrf("gpupool: warning: %s\n", format.Printable(strings.TrimSpace(warning)))
	}
	return a.PrintResult(p, "pool %s is %s", p.Name, p.Mode)
}

// poolNotes returns the notes on a pool that follow the table.
func poolNotes(p apitype.Pool) (out []string) {
	if p.Warning != "" {
		out = append(out, fmt.Sprintf("pool %s: %s", p.Name, p.Warning))
	}
	var defaults []string
	for _, kind := range p.Kinds {
		if kind.Default {
			defaults = append(defaults, format.Printable(kind.Kind))
		}
	}
	if len(defaults) > 0 {
		out = append(out, fmt.Sprintf("pool %s: tasks that name no kind get %s, if that could ever hold them", p.Name, strings.Join(defaults, " or ")))
	}
	for i, rule := range p.TimeLimits {
		out = append(out, fmt.Sprintf("pool %s: %s", p.Name, describeTimeLimit(rule, i > 0)))
	}
	if p.Advice != "" {
		out = append(out, fmt.Sprintf("pool %s: %s", p.Name, p.Advice))
	}
	if p.Fallback != "" { // It says why the pool fell back to static mode. ModeLog lists the moves that led to that.
		out = append(out, format.LocalTimes(p.Fallback))
		for _, l := range p.ModeLog {
			out = append(out, "  "+l)
		}
	}
	for _, tenant := range slices.Sorted(maps.Keys(p.TenantModes)) {
		out = append(out, fmt.Sprintf("pool %s is %s for tenant %s", p.Name, p.TenantModes[tenant], tenant))
	}
	if p.Shadow != nil { // This is the estimate of what dynamic mode would have done.
		out = append(out, fmt.Sprintf("pool %s: %s", p.Name, p.Shadow.Sentence))
	}
	for _, l := range p.Lent {
		line := fmt.Sprintf("pool %s has lent %s GPUs to %s now, %s GPU hours so far",
			p.Name, format.Count(l.GPUs), l.Borrower, format.Count(l.GPUHours))
		if l.Called > 0 { // Called counts the reclaimed loans.
			line += fmt.Sprintf("; of %d loans, %d were reclaimed, taking %s on average and %s at most",
				l.Loans, l.Called, format.Seconds(l.MeanS), format.Seconds(l.LongestS))
		}
		out = append(out, line)
	}
	return out
}

func describeTimeLimit(rule apitype.TimeLimit, followsAnother bool) string {
	var limits []string
	if rule.MaxRun != "" {
		limits = append(limits, "a time limit of "+rule.MaxRun)
	}
	if rule.DefaultRun != "" {
		limits = append(limits, "a default of "+rule.DefaultRun+" for training")
	}
	if rule.MaxIdle != "" {
		limits = append(limits, "an idle limit of "+rule.MaxIdle)
	}
	text := strings.TrimSpace(rule.Class + " tasks")
	if len(rule.Tenants) > 0 {
		text += " of " + strings.Join(rule.Tenants, ", ")
	}
	if rule.Kind != "" {
		text += " on " + rule.Kind
	}
	text += " have " + cmp.Or(strings.Join(limits, " and "), "no limits")
	if followsAnother {
		text += ", unless a line above says otherwise"
	}
	return text
}
