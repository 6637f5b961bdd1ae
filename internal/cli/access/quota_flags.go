package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/core/work"
)

// quotaFlags are the flags that change a tenant's quotas.
type quotaFlags struct {
	cmd      *cobra.Command
	warnings io.Writer
	spec     apitype.TenantSpec
	models   map[string]string
	cpus     float64
	memory   string
	team     string
	until    string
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
	f.StringVar(&q.team, "team", "", "team that the tenant joins, or none")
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
	if err := q.addTeamAndEnd(&spec, current); err != nil {
		return apitype.Tenant{}, err
	}
	return api.PutTenant(ctx, name, spec)
}

// addTeamAndEnd applies --team and --until. Where it matters, it also tells the server which settings were given.
func (q *quotaFlags) addTeamAndEnd(spec *apitype.TenantSpec, current apitype.Tenant) error {
	switch {
	case !anyChanged(q.cmd, "team"):
	case q.team == "":
		return cmdenv.Usagef("--team: expected the name of a team, or %s", work.NoTeam)
	case q.team == work.NoTeam:
		spec.Team = new("")
	default:
		spec.Team = &q.team
	}
	if anyChanged(q.cmd, "until") {
		until, err := cmdenv.ParseFutureTime(q.until, time.Now())
		if err != nil {
			return cmdenv.Usagef("--until: %w", err)
		}
		spec.Until = &until
	}
	if spec.Team == nil && spec.Until == nil && current.Until == nil && !work.IsTeam(current.Name) {
		return nil
	}
	var fields []string
	for flag, field := range map[string]work.QuotaField{ // map order is irrelevant: a set
		"limit": work.FieldLimit, "guarantee": work.FieldGuarantee, "max-waiting": work.FieldMaxWaiting, "max-running": work.FieldMaxRunning,
		"weight": work.FieldWeight, "limit-model": work.FieldModels, "limit-cpus": work.FieldCPUs, "limit-memory": work.FieldMemory,
		"team": work.FieldTeam,
	} {
		if anyChanged(q.cmd, flag) {
			fields = append(fields, string(field))
		}
	}
	spec.Fields = strings.Join(fields, ",")
	return nil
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
