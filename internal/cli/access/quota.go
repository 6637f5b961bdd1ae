package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// quotaCmd is not a mere alias of tenants, because "quota remove" must not delete a tenant.
func (a *app) quotaCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "quota [TENANT]",
		Short: "Show or set tenants' quotas and fair-share weights",
		Args:  cobra.MaximumNArgs(1),
		Long: `Shows each tenant's usage and quotas. The quota limit (--limit) is a hard cap. The guaranteed quota
(--guarantee) is lent to other tenants while it is unused, and reclaimed by preemption.`,
		Example: `  gpupool quota
  gpupool quota set vision --gpus 4                   at most 4 GPUs at once
  gpupool quota set vision --guarantee 4 --limit 8    4 guaranteed, and up to 4 more if free
  gpupool quota set vision --limit-model H100=2 --limit-cpus 64 --limit-memory 512GiB
  gpupool quota set vision --limit none
  gpupool quota set vision --default                  back to the quota of '*'
  gpupool quota set '*' --limit 2                     for all who have no quota of their own
  gpupool quota set guests --limit-model '*=0'        no GPUs at all`,
		RunE: a.WithClient(a.showQuotas),
	}
	c.AddCommand(a.quotaSetCmd())
	return c
}

// showQuotas lists tenants, and below them the GPUs that are kept, which a quota does not get a task.
func (a *app) showQuotas(ctx context.Context, api *client.Client, names []string) error {
	tenants, err := fetchTenants(ctx, api, names)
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
		Use:   "set TENANT",
		Short: "Set a tenant's quotas, creating the tenant if it does not exist",
		Args:  cobra.ExactArgs(1),
	}
	flags := a.newQuotaFlags(c)
	toDefault := c.Flags().Bool("default", false, "drop the tenant's own quotas and weight, so that it follows '*' again")
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		setsQuota := anyChanged(c, "limit", "guarantee", "limit-model", "limit-cpus", "limit-memory", "max-waiting", "max-running", "weight")
		switch {
		case *toDefault && setsQuota:
			return cmdenv.Usagef("expected --default or quotas, got both: a tenant with a quota of its own does not follow the defaults")
		case *toDefault:
			return a.resetQuota(ctx, api, args[0])
		case !setsQuota:
			return cmdenv.Usagef("nothing to set: give --limit, --guarantee, --max-waiting, --max-running or --weight, or --limit-model, --limit-cpus or --limit-memory, or --default")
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
		return a.PrintResult(t, "tenant %s %s: quota limit %s, guaranteed quota %s", t.Name, action, limits, guarantee)
	})
	return c
}

func (a *app) resetQuota(ctx context.Context, api *client.Client, name string) error {
	t, err := api.PutTenant(ctx, name, apitype.TenantSpec{Default: true})
	if err != nil {
		return err
	}
	printWarnings(a.Err, t.Warning)
	return a.PrintResult(t, "tenant %s has its default quota again: quota limit %s, guaranteed quota %s", t.Name, limitsText(t), quotaText(t.Guarantee))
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

// quotaFlags are the flags that change a tenant's quotas.
type quotaFlags struct {
	cmd      *cobra.Command
	warnings io.Writer
	spec     apitype.TenantSpec
	models   map[string]string
	cpus     float64
	memory   string
	none     map[string]bool // the flags whose value is the word none
}

func (a *app) newQuotaFlags(c *cobra.Command) *quotaFlags {
	q, f := &quotaFlags{cmd: c, warnings: a.Err, none: map[string]bool{}}, c.Flags()
	f.Float64Var(&q.spec.LimitGPUs, "limit", 0, "quota limit: most GPUs held at once, such as 4 or 1/7, or none")
	f.Float64Var(&q.spec.Guarantee, "guarantee", 0, "guaranteed quota in GPUs: lent while unused, reclaimed by preemption")
	f.StringToStringVar(&q.models, "limit-model", nil,
		"quota limit on a GPU model or family, such as H100=2; T4=0 forbids it, *=0 all GPUs, H100=none lifts it")
	f.Float64Var(&q.cpus, "limit-cpus", 0, "most CPUs requested at once, or none")
	f.StringVar(&q.memory, "limit-memory", "", "most host memory requested at once, such as 512GiB, or none")
	f.IntVar(&q.spec.MaxWaiting, "max-waiting", 0, "most queued tasks, or none")
	f.IntVar(&q.spec.MaxRunning, "max-running", 0, "most running tasks, or none")
	f.Float64Var(&q.spec.Weight, "weight", 0, "fair-share weight (default 1)")
	f.Lookup("limit-model").DefValue = ""
	for _, name := range []string{"limit", "guarantee", "limit-cpus", "max-waiting", "max-running"} {
		flag := f.Lookup(name)
		flag.Value = limitOrNone{flag.Value, func() { q.none[name] = true }}
	}
	cmdenv.AddFlagAliases(c, "gpus=limit nominal-quota=guarantee max-queued=max-waiting max-jobs=max-running fairshare=weight cpus=limit-cpus memory=limit-memory")
	return q
}

// put stores a tenant with the given flags applied to its current quotas.
func (q *quotaFlags) put(ctx context.Context, api *client.Client, name string, current apitype.Tenant) (apitype.Tenant, error) {
	var limits *apitype.Resources // nil leaves them unchanged
	if anyChanged(q.cmd, "limit-model", "limit-cpus", "limit-memory") {
		limits = cmp.Or(current.Limits, &apitype.Resources{})
		if err := q.applyLimits(limits); err != nil {
			return apitype.Tenant{}, err
		}
	}
	spec := apitype.TenantSpec{
		LimitGPUs:  current.LimitGPUs,
		Guarantee:  current.Guarantee,
		MaxWaiting: current.MaxWaiting,
		MaxRunning: current.MaxRunning,
		Weight:     current.Weight,
		Limits:     limits,
	}
	setIfGiven(q.cmd, "limit", &spec.LimitGPUs, q.spec.LimitGPUs)
	setIfGiven(q.cmd, "guarantee", &spec.Guarantee, q.spec.Guarantee)
	setIfGiven(q.cmd, "max-waiting", &spec.MaxWaiting, q.spec.MaxWaiting)
	setIfGiven(q.cmd, "max-running", &spec.MaxRunning, q.spec.MaxRunning)
	setIfGiven(q.cmd, "weight", &spec.Weight, q.spec.Weight)
	for flag, value := range map[string]float64{ // map order is irrelevant: each warning stands alone
		"limit": spec.LimitGPUs, "limit-cpus": q.cpus, "max-running": float64(spec.MaxRunning), "max-waiting": float64(spec.MaxWaiting),
	} {
		if q.cmd.Flags().Changed(flag) && value == 0 && !q.none[flag] {
			printWarnings(q.warnings, fmt.Sprintf("--%s 0 means no limit. To forbid GPUs, give --limit-model '%s=0'", flag, work.AnyModel))
		}
	}
	if f := q.cmd.Flag("guarantee"); f.Changed && name == work.ModelsTenant && spec.Guarantee == 0 {
		spec.ZeroGuarantee = new(!q.none[f.Name]) // The word none restores the default floor.
	}
	return api.PutTenant(ctx, name, spec)
}

func setIfGiven[T any](c *cobra.Command, flag string, to *T, value T) {
	if c.Flags().Changed(flag) {
		*to = value
	}
}

func (q *quotaFlags) applyLimits(limits *apitype.Resources) (err error) {
	setIfGiven(q.cmd, "limit-cpus", &limits.CPUs, q.cpus)
	switch {
	case strings.EqualFold(q.memory, "none"):
		limits.MemoryMiB = 0
	case q.memory != "":
		if limits.MemoryMiB, err = work.ParseMiB(q.memory); err != nil {
			return cmdenv.Usagef("--limit-memory: %s", err)
		}
	}
	if limits.Models == nil {
		limits.Models = map[string]float64{}
	}
	for model, text := range q.models {
		maps.DeleteFunc(limits.Models, func(old string, _ float64) bool { return strings.EqualFold(old, model) })
		if strings.EqualFold(text, "none") {
			continue
		}
		n, err := strconv.ParseFloat(decimalOf(text), 64)
		if err != nil || !(n >= 0 && n <= 1e6) { // The negated form also rejects NaN.
			return cmdenv.Usagef("--limit-model %s=%s: expected a number of GPUs or none, as in H100=2", model, text)
		}
		limits.Models[model] = n
	}
	return nil
}

// limitOrNone is a numeric limit that also accepts the word none.
type limitOrNone struct {
	pflag.Value
	onNone func()
}

// Set implements pflag.Value.
func (n limitOrNone) Set(text string) error {
	if text != "0" && cmdenv.IsUnlimited(text) {
		text = "0"
		n.onNone()
	}
	if n.Type() == "float64" {
		text = decimalOf(text)
	}
	if n.Value.Set(text) != nil {
		return errors.New("expected a number such as 4, or none")
	}
	return nil
}

// decimalOf converts a fraction such as 1/7, and leaves any other text as it is.
func decimalOf(text string) string {
	above, below, _ := strings.Cut(text, "/")
	numerator, err1 := strconv.ParseUint(above, 10, 32)
	denominator, err2 := strconv.ParseUint(below, 10, 32)
	if err1 != nil || err2 != nil || denominator == 0 {
		return text
	}
	return fmt.Sprint(float64(numerator) / float64(denominator))
}
