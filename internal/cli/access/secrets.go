package access

import (
	"context"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/input"
)

func (a *app) secretsCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "secrets",
		Short: "List or manage secrets, which tasks get as environment variables",
		Args:  cobra.NoArgs,
		Long: `Stores credentials for a tenant's tasks. A task names a secret (gpupool run --secret NAME) and
gets it as an environment variable when it starts. Values never appear in the journal, logs, command
lines or API responses.`,
		Example: `  gpupool secrets set HF_TOKEN < token.txt
  gpupool run --secret HF_TOKEN python3 train.py`,
	}
	var tenant string
	c.PersistentFlags().StringVar(&tenant, "tenant", "", "tenant that owns the secrets (admins and operators only)")
	var raw bool
	set := &cobra.Command{
		Use:   "set NAME",
		Short: "Store a secret, read from standard input",
		Args:  cobra.ExactArgs(1),
		RunE: a.withTenant(&tenant, func(ctx context.Context, api *client.Client, tenant string, args []string) error {
			value, err := a.readSecret(raw)
			if err != nil {
				return err
			}
			if err := api.PutSecret(ctx, tenant, args[0], value); err != nil {
				return err
			}
			return a.PrintResult(map[string]string{"secret": args[0], "tenant": tenant},
				"secret %s of tenant %s stored; to use it: gpupool run --secret %s …",
				args[0], tenant, args[0])
		}),
	}
	set.Flags().BoolVar(&raw, "raw", false, "store the value unchanged, including a byte-order mark and surrounding line breaks")
	c.RunE = a.withTenant(&tenant, func(ctx context.Context, api *client.Client, tenant string, _ []string) error {
		names, err := api.Secrets(ctx, tenant)
		if err != nil {
			return err
		}
		return a.Print(names, func(w io.Writer, _ bool) {
			for _, n := range names {
				fmt.Fprintln(w, n)
			}
		})
	})
	c.AddCommand(set, cmdenv.RemoveCmd("NAME", "Delete a secret; running tasks keep its value", cobra.ExactArgs(1),
		a.withTenant(&tenant, func(ctx context.Context, api *client.Client, tenant string, args []string) error {
			if err := api.DeleteSecret(ctx, tenant, args[0]); err != nil {
				return err
			}
			return a.PrintResult(map[string]string{"removed": args[0], "tenant": tenant}, "secret %s of tenant %s deleted", args[0], tenant)
		})))
	return c
}

// withTenant passes f the tenant of --tenant, or else the only tenant that the caller can see.
func (a *app) withTenant(tenantFlag *string, f func(ctx context.Context, api *client.Client, tenant string, args []string) error) func(*cobra.Command, []string) error {
	return a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		tenant := *tenantFlag
		if tenant == "" {
			all, err := api.Tenants(ctx)
			switch {
			case err != nil:
				return err
			case len(all) != 1:
				return cmdenv.Usagef("there are %d tenants: choose one with --tenant", len(all))
			}
			tenant = all[0].Name
		}
		return f(ctx, api, tenant, args)
	})
}

// readSecret reads a value from standard input, on a terminal without showing it.
func (a *app) readSecret(raw bool) (string, error) {
	if cmdenv.IsTerminal(a.In) {
		b, err := a.ReadHidden("value (not shown): ")
		return string(b), err
	}
	const maxSecret = 64 << 10
	b, err := input.ReadAll("standard input", a.In, maxSecret)
	if err != nil {
		return "", cmdenv.Usagef("cannot read the value: %w", err)
	}
	if raw {
		if !utf8.Valid(b) {
			return "", cmdenv.Usagef("the value is not UTF-8 and cannot be sent unchanged: encode it, for example with base64")
		}
		return string(b), nil
	}
	value, err := input.Secret("standard input", b)
	if value != strings.TrimSpace(value) {
		a.PrintErrln("gpupool: warning: the value begins or ends with a space, which is kept")
	}
	return value, cmdenv.Usage(err)
}
