package access

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

func (a *app) importKey(ctx context.Context, api *client.Client, spec apitype.TokenSpec, path string) (err error) {
	var b []byte
	if path == "-" {
		b, err = input.ReadAll("standard input", a.In, 1<<20)
	} else {
		b, err = input.ReadFile(path)
	}
	key, keyErr := input.Secret(path, b)
	if err := cmp.Or(err, keyErr, expandDays(&spec.ExpiresIn)); err != nil {
		return err
	}
	if spec.Key, err = keyIn(key); err != nil {
		return cmdenv.Usagef("--key-file %s: %s", path, err)
	}
	if spec.Key == "" {
		return cmdenv.Usagef("--key-file %s is empty: expected the API key that your clients use", path)
	}
	t, err := api.MakeToken(ctx, spec)
	if err != nil {
		return err
	}
	return a.PrintResult(t.TokenInfo, "imported as %s; it expires %s", describeToken(t.TokenInfo), expiryText(t.TokenInfo))
}

// assignment matches the start of NAME=key in an environment file. A key in base64 has = only at its end.
var assignment = lazyregexp.New(`^(export\s+)?[A-Za-z_][A-Za-z0-9_]*\s*=\s*([^=\s].*)$`)

// keyIn returns the key of a file that has it bare, in quotes, or as NAME=key. Its errors never include the key.
func keyIn(text string) (string, error) {
	var lines []string
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "# ") {
			lines = append(lines, line)
		}
	}
	if len(lines) > 1 {
		return "", fmt.Errorf("expected one key, got %d lines: keep only the line with the key", len(lines))
	}
	key := strings.Join(lines, "")
	if match := assignment().FindStringSubmatch(key); match != nil {
		key = match[2]
	}
	key, _, _ = strings.Cut(key, " #") // a comment
	key = strings.TrimSpace(key)
	for _, quote := range []string{`"`, "'"} {
		if len(key) >= 2 && strings.HasPrefix(key, quote) && strings.HasSuffix(key, quote) {
			return key[1 : len(key)-1], nil
		}
	}
	return key, nil
}

func (a *app) tokenSet() *cobra.Command {
	var limits apitype.TokenLimits
	var expires string
	c := &cobra.Command{
		Use:     "set TOKEN",
		Args:    cobra.ExactArgs(1),
		Short:   "Change a token's expiry, or a key's models and limits, by ID or unique name",
		Example: "  gpupool tokens set wiki --models chat,code --requests-per-minute 60\n  gpupool tokens set wiki --expires 90d",
	}
	f := c.Flags()
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		u := apitype.TokenUpdate{ExpiresIn: expires}
		if err := expandDays(&u.ExpiresIn); err != nil {
			return err
		}
		if f.Changed("models") {
			u.Models = &limits.Models
		}
		if f.Changed("requests-per-minute") {
			u.RequestsPerMinute = &limits.RequestsPerMinute
		}
		if f.Changed("tokens-per-minute") {
			u.TokensPerMinute = &limits.TokensPerMinute
		}
		if f.Changed("tokens-per-day") {
			u.TokensPerDay = &limits.TokensPerDay
		}
		if f.Changed("tokens-per-month") {
			u.TokensPerMonth = &limits.TokensPerMonth
		}
		if u == (apitype.TokenUpdate{}) {
			return cmdenv.Usagef("nothing to change: give --models, --requests-per-minute, --tokens-per-minute, " +
				"--tokens-per-day, --tokens-per-month or --expires")
		}
		ids, err := tokenIDs(ctx, api, args[0])
		if err != nil {
			return err
		}
		t, err := api.UpdateToken(ctx, ids[0], u)
		if err != nil {
			return err
		}
		a.warnOfUnknownModels(ctx, api, limits.Models)
		if u.Models != nil && len(limits.Models) == 0 {
			a.PrintErrln("note: it may now call all models of its tenant")
		}
		if expires != "" {
			return a.PrintResult(t, "token %s: %s; it expires %s", t.ID, roleOf(t), expiryText(t))
		}
		return a.PrintResult(t, "token %s: %s", t.ID, roleOf(t))
	})
	f.StringVar(&expires, "expires", "", "lifetime from now, also of a token that has expired: 90d, 12h or never")
	f.StringSliceVar(&limits.Models, "models", nil, `the only models that it may call; "" allows all of its tenant's`)
	f.IntVar(&limits.RequestsPerMinute, "requests-per-minute", 0, "its own rate limit; 0 removes it")
	f.IntVar(&limits.TokensPerMinute, "tokens-per-minute", 0, "its own limit of prompt and output tokens; 0 removes it")
	f.Int64Var(&limits.TokensPerDay, "tokens-per-day", 0, "its allowance of tokens for each day, in UTC; 0 removes it")
	f.Int64Var(&limits.TokensPerMonth, "tokens-per-month", 0, "the same for each calendar month")
	return c
}

func (a *app) warnOfUnknownModels(ctx context.Context, api *client.Client, names []string) {
	for _, name := range names {
		if _, err := api.Model(ctx, name); err != nil {
			a.PrintErrln("warning:", err)
		}
	}
}
