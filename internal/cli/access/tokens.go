package access

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func (a *app) tokensCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "tokens",
		Short: "List or manage API tokens",
		Args:  cobra.NoArgs,
		Example: `  gpupool tokens create --role tenant --tenant ann --name ci --expires 30d
  gpupool tokens create --role inference --name wiki --models chat --tokens-per-minute 50000
  gpupool tokens create --key-file old.key --name editor
  gpupool tokens create --role viewer --name dashboards
  gpupool tokens rotate 3f0a9c21d4 --overlap 2h
  gpupool tokens rotate admin`,
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, _ []string) ([]apitype.TokenInfo, error) {
			ctx, warn := a.WarnIfIncomplete(ctx)
			defer warn()
			return api.Tokens(ctx)
		}, a.tokenTable),
	}
	c.AddCommand(a.tokenCreate(), a.tokenSet(), a.tokenRotate(), a.tokenRemove())
	return c
}

func (a *app) tokenTable(w io.Writer, tokens []apitype.TokenInfo, _ bool) {
	if len(tokens) == 0 {
		a.PrintErrln("no tokens yet: gpupool tokens create --role tenant --tenant NAME")
		return
	}
	header := []string{"TOKEN", "NAME", "ROLE", "TENANT", "MADE", "EXPIRES", "LAST USED"}
	var rows [][]string
	for _, t := range tokens {
		rows = append(rows, []string{t.ID, t.Name, roleOf(t), t.Tenant, createdText(t), expiryText(t), lastUsedText(t)})
	}
	if slices.ContainsFunc(tokens, func(t apitype.TokenInfo) bool { return t.Creator != "" }) {
		header = append(header, "MADE BY")
		for i, t := range tokens {
			rows[i] = append(rows[i], t.Creator)
		}
	}
	format.Table(w, header, rows)
}

func roleOf(t apitype.TokenInfo) string {
	if t.ReadOnly {
		return t.Role + ", read-only"
	}
	role, limits := t.Role, cmp.Or(t.Limits, &apitype.TokenLimits{})
	if len(limits.Models) > 0 {
		role += " for " + format.AbbreviateNames(limits.Models)
	}
	if limits.RequestsPerMinute > 0 {
		role += fmt.Sprintf(", %d requests/min", limits.RequestsPerMinute)
	}
	if limits.TokensPerMinute > 0 {
		role += fmt.Sprintf(", %d tokens/min", limits.TokensPerMinute)
	}
	if limits.TokensPerDay > 0 {
		role += fmt.Sprintf(", %d of %d tokens today", t.SpentToday, limits.TokensPerDay)
	}
	if limits.TokensPerMonth > 0 {
		role += fmt.Sprintf(", %d of %d tokens this month", t.SpentThisMonth, limits.TokensPerMonth)
	}
	return role
}

func createdText(t apitype.TokenInfo) string {
	if t.Created.IsZero() {
		return "by an older version"
	}
	return format.Ago(t.Created) + " ago"
}

func expiryText(t apitype.TokenInfo) string {
	switch {
	case t.Expires == nil:
		return "never"
	case t.Expired:
		return "expired " + format.Ago(*t.Expires) + " ago"
	}
	return "in " + format.Duration(time.Until(*t.Expires))
}

func lastUsedText(t apitype.TokenInfo) string {
	switch {
	case t.LastUsed != nil:
		return format.Ago(*t.LastUsed) + " ago"
	case t.UnusedSince != nil:
		return "not since " + t.UnusedSince.Local().Format("2006-01-02 15:04")
	}
	return ""
}

func (a *app) tokenCreate() *cobra.Command {
	var spec apitype.TokenSpec
	var limits apitype.TokenLimits
	var keyFile string
	c := &cobra.Command{
		Use:   "create",
		Short: "Create a token, which is shown only once",
		Args:  cobra.NoArgs,
	}
	f := c.Flags()
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
		if anyChanged(c, "models", "requests-per-minute", "tokens-per-minute", "tokens-per-day", "tokens-per-month", "key-file") {
			spec.Limits = &limits
			if !f.Changed("role") {
				spec.Role = "inference"
			}
		}
		if f.Changed("models") && len(limits.Models) == 0 {
			return cmdenv.Usagef("--models is empty: name the models, or leave it out to allow all")
		}
		a.warnOfUnknownModels(ctx, api, limits.Models)
		if f.Changed("key-file") {
			if !f.Changed("expires") { // Its clients do not expect it to end.
				spec.ExpiresIn = "never"
			}
			return a.importKey(ctx, api, spec, keyFile)
		}
		return a.makeToken(ctx, api, spec)
	})
	f.StringVar(&keyFile, "key-file", "", "import the inference key in this file, or - for standard input; it expires only with --expires")
	f.StringSliceVar(&limits.Models, "models", nil, "for an inference key: the only models that it may call (default: all of its tenant's)")
	f.IntVar(&limits.RequestsPerMinute, "requests-per-minute", 0, "for an inference key: its own rate limit")
	f.IntVar(&limits.TokensPerMinute, "tokens-per-minute", 0, "for an inference key: its own limit of prompt and output tokens")
	f.Int64Var(&limits.TokensPerDay, "tokens-per-day", 0, "for an inference key: its allowance of tokens for each day, in UTC")
	f.Int64Var(&limits.TokensPerMonth, "tokens-per-month", 0, "the same for each calendar month")
	f.StringVar(&spec.Role, "role", "tenant", "inference (calls models only), viewer (read-only), tenant (can submit), "+
		"operator (manages all tenants' tasks and the pools) or admin")
	f.StringVar(&spec.Tenant, "tenant", "", "tenant that the token belongs to; a viewer without one sees all tenants")
	f.StringVar(&spec.Name, "name", "", "name that says what the token is for")
	f.BoolVar(&spec.ReadOnly, "read-only", false, "allow read requests only")
	expiresFlag(c, &spec.ExpiresIn)
	cmdenv.CompleteFlagValues(c, "role", "inference", "viewer", "tenant", "operator", "admin")
	return c
}

func expiresFlag(c *cobra.Command, to *string) {
	c.Flags().StringVar(to, "expires", "90d", "lifetime of the token: 90d, 12h or never")
}

func (a *app) makeToken(ctx context.Context, api *client.Client, s apitype.TokenSpec) error {
	if err := expandDays(&s.ExpiresIn); err != nil {
		return err
	}
	t, err := api.MakeToken(ctx, s)
	if err != nil {
		return err
	}
	if t.Role == "tenant" {
		tenant, _ := api.Tenant(ctx, t.Tenant) // The token is shown only once, so this must not fail the command.
		a.sayOwner(tenant)
	}
	return a.showToken(t)
}

func (a *app) tokenRotate() *cobra.Command {
	var r apitype.Rotation
	c := &cobra.Command{
		Use:   "rotate TOKEN",
		Short: "Rotate a token; the old value stays valid for an overlap period",
		Args:  cobra.ExactArgs(1),
		Long: `Issues a new secret for a token and keeps its ID, role and name. The ID admin means the admin token
in the server's data directory, whose file is rewritten.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if err := expandDays(&r.ExpiresIn, &r.Overlap); err != nil {
				return err
			}
			ids, err := tokenIDs(ctx, api, args[0])
			if err != nil {
				return err
			}
			t, err := api.RotateToken(ctx, ids[0], r)
			if err != nil {
				return err
			}
			return a.showToken(t)
		}),
	}
	c.Flags().StringVar(&r.Overlap, "overlap", "24h", "how long the old value stays valid")
	c.Flags().StringVar(&r.ExpiresIn, "expires", "", "lifetime of the new value (default: the token's original lifetime)")
	return c
}

func (a *app) showToken(t apitype.NewToken) error {
	return a.Print(t, func(w io.Writer, _ bool) {
		fmt.Fprintln(w, t.Token)
		variable := "GPUPOOL_TOKEN"
		alternative := ""
		if t.Role == "inference" {
			variable = "OPENAI_API_KEY"
			alternative = "; for a chat front end that must keep working, an admin can create one with --expires never"
		}
		a.PrintErrf("%s, which expires %s; it is shown only once. Use it with: export %s=…\n",
			describeToken(t.TokenInfo), expiryText(t.TokenInfo), variable)
		if t.Expires != nil {
			a.PrintErrf("before then, create a new one, or an admin can rotate it: gpupool tokens rotate %s%s\n", t.ID, alternative)
		}
		if t.Role == "inference" && t.Tenant == "default" && t.OldUntil == nil {
			a.PrintErrln("keys without a tenant share llama.cpp's prompt cache: give a public app's key its own, with --tenant")
		}
		if t.OldUntil != nil {
			a.PrintErrf("the old value is valid until %s\n", t.OldUntil.Format(time.RFC3339))
		}
	})
}

// expandDays rewrites durations such as 90d in hours, and leaves all others to the server.
func expandDays(durations ...*string) error {
	for _, text := range durations {
		n, ok := strings.CutSuffix(*text, "d")
		if !ok {
			continue
		}
		d, err := strconv.ParseFloat(n, 64)
		if err != nil || d < 0 || d > 3650 {
			return cmdenv.Usagef("invalid duration %q: expected a value such as 90d, 12h or never", *text)
		}
		*text = time.Duration(d * 24 * float64(time.Hour)).Round(time.Second).String()
	}
	return nil
}

// describeToken describes a token by its ID, name, role and tenant.
func describeToken(t apitype.TokenInfo) string {
	s := "token " + t.ID
	if t.Name != "" {
		s += " (" + t.Name + ")"
	}
	switch {
	case t.Role == "tenant":
		return s + " of tenant " + t.Tenant
	case t.Role == "inference":
		return s + " of tenant " + t.Tenant + ", for models only"
	case t.Tenant != "":
		return s + " of a " + t.Role + " of tenant " + t.Tenant
	case t.Role == "viewer":
		return s + " of a viewer"
	}
	return s + " of an " + t.Role
}
