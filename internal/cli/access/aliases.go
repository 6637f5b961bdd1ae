package access

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func (a *app) revokeTokenAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "revoke TOKEN",
		Short: "The same as gpupool tokens remove",
		Args:  cobra.ExactArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if err := api.RevokeToken(ctx, args[0]); err != nil {
				return err
			}
			return a.PrintResult(map[string][]string{"removed": args}, "token %s revoked", args[0])
		}),
	}
}

func (a *app) tenantTokenAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "token TENANT",
		Short: "The same as gpupool tokens create --role tenant --expires never",
		Args:  cobra.ExactArgs(1),
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, args []string) (apitype.Token, error) {
			return api.CreateTenantToken(ctx, args[0])
		}, func(w io.Writer, t apitype.Token, _ bool) {
			fmt.Fprintln(w, t.Token)
			a.PrintErrf("token for tenant %s, shown only once. Use it with: export GPUPOOL_TOKEN=…\n", t.Tenant)
		}),
	}
}

func (a *app) tenantRevokeAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "revoke TENANT",
		Short: "Revoke all tokens of a tenant",
		Args:  cobra.ExactArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if err := api.RevokeTenantTokens(ctx, args[0]); err != nil {
				return err
			}
			return a.PrintResult(map[string]string{"tenant": args[0]},
				"tenant %s has no token any more: gpupool tenants token %[1]s makes one", args[0])
		}),
	}
}

func (a *app) auditExportAlias() *cobra.Command {
	c := a.auditCmd()
	c.Use = "export"
	c.Short = "The same as gpupool audit -o json"
	c.Example = ""
	c.PreRun = func(c *cobra.Command, _ []string) {
		if asCSV, _ := c.Flags().GetBool("csv"); !asCSV {
			a.Flags.Output = "json"
		}
	}
	return c
}
