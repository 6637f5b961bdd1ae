package access

import (
	"context"
	"fmt"
	"io"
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

// quotaCmd is not a mere alias of tenants, because "quota remove" must not delete a tenant.
func (a *app) quotaCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "quota [TENANT | team/TEAM]",
		Short: "Show or set the quotas and fair-share weights of tenants and teams",
		Args:  cobra.MaximumNArgs(1),
		Long: `Shows each tenant's usage and quotas. The quota limit (--limit) is a hard cap. The guaranteed quota
(--guarantee) is lent to other tenants while it is unused, and reclaimed by preemption.

The members of a team share its quotas and its fair share, and their own limits hold too. A member
sees its team's total and its own row.`,
		Example: `  gpupool quota
  gpupool quota set vision --gpus 4                   at most 4 GPUs at once
  gpupool quota set vision --guarantee 4 --limit 8    4 guaranteed, and up to 4 more if free
  gpupool quota set vision --limit-model H100=2 --limit-cpus 64 --limit-memory 512GiB
  gpupool quota set vision --limit none
  gpupool quota set vision --default                  back to the quota of '*'
  gpupool quota set '*' --limit 2                     for all who have no quota of their own
  gpupool quota set guests --limit-model '*=0'        no GPUs at all
  gpupool quota set team/speech --limit 4             a team, whose members share 4 GPUs
  gpupool quota set ann --team speech
  gpupool quota set team/speech --guarantee 6 --limit 8 --until 'Fri 18:00'`,
		RunE: a.WithClient(a.showQuotas),
	}
	c.AddCommand(a.quotaSetCmd())
	return c
}

// showQuotas lists tenants, and below them the GPUs that are kept, which a quota does not get a task.
func (a *app) showQuotas(ctx context.Context, api *client.Client, names []string) error {
	tenants, err := fetchWithTeams(ctx, api, names)
	hidden := cmdenv.IsNotFound(err) || cmdenv.APIError(err).Code == work.CodeForbidden
	onlyFloor := hidden && slices.Contains(names, work.ModelsTenant) && !a.Structured() // Users do not see that tenant.
	if err != nil && !onlyFloor {
		return err
	}
	kept := map[string]int{}
	if !a.Structured() {
		for g, err := range api.GPUs(ctx, client.GPUQuery{}) {
			if err != nil {
				return err
			}
			if g.Kept != nil {
				kept[format.GPUState(g)]++
			}
		}
	}
	if onlyFloor && len(kept) == 0 {
		return err
	}
	return a.Print(tenants, func(w io.Writer, wide bool) {
		if !onlyFloor {
			a.tenantTable(w, tenants, wide)
			if len(kept) > 0 {
				fmt.Fprintln(w)
			}
		}
		for _, state := range slices.Sorted(maps.Keys(kept)) {
			fmt.Fprintf(w, "%s: %s\n", quotaText(float64(kept[state])), format.Printable(state))
		}
	})
}

func (a *app) quotaSetCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "set TENANT | team/TEAM",
		Short: "Set the quotas of a tenant or a team, creating it if it does not exist",
		Args:  cobra.ExactArgs(1),
	}
	flags := a.newQuotaFlags(c)
	toDefault := c.Flags().Bool("default", false, "end temporary quotas, and drop a tenant's own quotas and weight, so that it follows '*' again")
	c.Flags().StringVar(&flags.until, "until", "", `undo this change at that time, such as "Fri 18:00" or 3d; its end stops no task`)
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		setsQuota := anyChanged(c, "limit", "guarantee", "limit-model", "limit-cpus", "limit-memory", "max-waiting", "max-running", "weight", "team")
		switch {
		case *toDefault && (setsQuota || anyChanged(c, "until")):
			return cmdenv.Usagef("expected --default or quotas, got both: a tenant with a quota of its own does not follow the defaults")
		case args[0] == work.TeamPrefix:
			return cmdenv.Usagef("expected a team's name after %s, as in %[1]svision", work.TeamPrefix)
		case *toDefault:
			return a.resetQuota(ctx, api, args[0])
		case !setsQuota:
			return cmdenv.Usagef("nothing to set: give --limit, --guarantee, --max-waiting, --max-running or --weight, or --limit-model, --limit-cpus or --limit-memory, or --default or --team")
		}
		current, err := api.Tenant(ctx, args[0])
		action := "updated"
		switch {
		case cmdenv.IsNotFound(err):
			action = "created"
		case err != nil:
			return err
		}
		t, err := flags.put(ctx, api, args[0], current)
		if err != nil {
			return err
		}
		printWarnings(a.Err, t.Warning)
		if action == "created" {
			a.sayOwner(t)
		}
		limits := limitsText(t)
		guarantee := quotaText(t.Guarantee)
		if t.Name == work.ModelsTenant && t.Guarantee == 0 && anyChanged(c, "guarantee") {
			guarantee = "0, so only pinned models keep GPUs"
			if flags.none["guarantee"] {
				guarantee = "none, so the floor follows the traffic"
			}
		}
		if t.Name == work.TenantDefaultsName {
			return a.PrintResult(t, "tenants without a quota of their own now have: quota limit %s, guaranteed quota %s", limits, guarantee)
		}
		return a.PrintResult(t, "%s %s: quota limit %s, guaranteed quota %s%s%s",
			work.DescribeHolder(t.Name), action, limits, guarantee, teamClause(t.Team), temporaryClause(t))
	})
	return c
}

func (a *app) resetQuota(ctx context.Context, api *client.Client, name string) error {
	t, err := api.PutTenant(ctx, name, apitype.TenantSpec{Default: true})
	if err != nil {
		return err
	}
	printWarnings(a.Err, t.Warning)
	return a.PrintResult(t, "%s has its default quota again: quota limit %s, guaranteed quota %s%s",
		work.DescribeHolder(t.Name), limitsText(t), quotaText(t.Guarantee), teamClause(t.Team))
}

func limitsText(t apitype.Tenant) string {
	return strings.TrimSuffix(quotaText(t.LimitGPUs)+", "+resourceLimits(t), ", ")
}

func printWarnings(w io.Writer, lines string) {
	for line := range strings.Lines(lines) {
		fmt.Fprintf(w, "gpupool: warning: %s\n", strings.TrimSpace(format.Printable(line)))
	}
}

// resourceLimits formats a tenant's usage and limits of GPU models, CPU and memory.
func resourceLimits(t apitype.Tenant) string {
	if t.Limits == nil || t.Held == nil {
		return ""
	}
	var out []string
	for _, model := range slices.Sorted(maps.Keys(t.Limits.Models)) {
		out = append(out, fmt.Sprintf("%s of %s %s", format.Count(t.Held.Models[model]), format.Count(t.Limits.Models[model]), model))
	}
	if t.Limits.CPUs > 0 {
		out = append(out, fmt.Sprintf("%g of %g CPUs", t.Held.CPUs, t.Limits.CPUs))
	}
	if t.Limits.MemoryMiB > 0 {
		out = append(out, work.FormatMiB(t.Held.MemoryMiB)+" of "+work.FormatMiB(t.Limits.MemoryMiB))
	}
	return strings.Join(out, ", ")
}

func anyChanged(c *cobra.Command, flags ...string) bool {
	return slices.ContainsFunc(flags, c.Flags().Changed)
}

func quotaText(gpus float64) string {
	switch gpus {
	case 0:
		return "none"
	case 1:
		return "1 GPU"
	}
	return format.Count(gpus) + " GPUs"
}
