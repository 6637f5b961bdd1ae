// Package access implements the commands for tenants and their credentials. They are tenants, quota, tokens,
// secrets, audit, login, logout and open.
package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// app holds the commands of this package.
type app struct{ *cmdenv.Env }

// Commands returns the commands about tenants and credentials.
func Commands(env *cmdenv.Env) []*cobra.Command {
	a := &app{env}
	return []*cobra.Command{a.tenantsCmd(), a.quotaCmd(), a.tokensCmd(), a.secretsCmd(), a.auditCmd(), a.loginCmd(), a.logoutCmd(), a.openCmd()}
}

func (a *app) tenantsCmd() *cobra.Command {
	c := &cobra.Command{
		Use:   "tenants",
		Short: "List, create, change or remove tenants",
		Args:  cobra.NoArgs,
		RunE:  cmdenv.Query(a.Env, fetchTenants, a.tenantTable),
	}
	c.AddCommand(
		a.tenantCreateOrSetCmd("create", "Create a tenant and its first token", true),
		a.tenantCreateOrSetCmd("set", "Change a tenant's quotas or fair-share weight", false),
		cmdenv.RemoveCmd("TENANT", "Remove a tenant that has no unfinished tasks, or a team as team/TEAM", cobra.ExactArgs(1), a.WithClient(a.remove)))
	return c
}

func (a *app) remove(ctx context.Context, api *client.Client, names []string) error {
	if err := api.DeleteTenant(ctx, names[0]); err != nil {
		return err
	}
	return a.PrintResult(map[string]string{"removed": names[0]}, "%s removed", work.DescribeHolder(names[0]))
}

// fetchTenants returns the tenant that is named, or else all.
func fetchTenants(ctx context.Context, api *client.Client, names []string) ([]apitype.Tenant, error) {
	if len(names) == 0 {
		return api.Tenants(ctx)
	}
	t, err := api.Tenant(ctx, names[0])
	return []apitype.Tenant{t}, err
}

func (a *app) tenantTable(w io.Writer, tenants []apitype.Tenant, _ bool) {
	if len(tenants) == 0 {
		a.PrintErrln("no tenants yet: gpupool tenants create NAME")
		return
	}
	head := []string{"TENANT", "HELD GPUS", "LIMIT", "GUARANTEE", "WEIGHT", "RUNNING", "WAITING", "TOKENS"}
	if slices.ContainsFunc(tenants, func(t apitype.Tenant) bool { return t.Limits != nil }) {
		head = append(head, "OTHER LIMITS")
	}
	showsTeams := slices.ContainsFunc(tenants, func(t apitype.Tenant) bool { return work.IsTeam(t.Name) })
	hasTeamColumn := !showsTeams && slices.ContainsFunc(tenants, func(t apitype.Tenant) bool { return t.Team != "" })
	var rows [][]string
	var reduced []string
	for _, t := range tenants {
		limit := "none"
		if t.LimitGPUs > 0 {
			limit = format.Count(t.LimitGPUs)
		}
		guarantee := t.Guarantee
		if t.ReducedGuarantee != nil {
			guarantee = *t.ReducedGuarantee
			reduced = append(reduced, fmt.Sprintf("%s from %s to %s", t.Name, format.Count(t.Guarantee), format.Count(guarantee)))
		}
		name, guaranteed, tokens := t.Name, format.Count(guarantee), fmt.Sprint(t.Tokens)
		switch {
		case work.IsTeam(t.Name):
			tokens = "-"
		case t.Team != "" && showsTeams:
			name, guaranteed = "  "+name, "-"
		}
		// Slicing to len(head) drops the last cell if there is no column OTHER LIMITS.
		row := []string{name, format.Count(t.HeldGPUs), limit, guaranteed, format.Count(t.Weight),
			format.OutOf(t.Running, t.MaxRunning), format.OutOf(t.Waiting, t.MaxWaiting), tokens, resourceLimits(t)}[:len(head)]
		if hasTeamColumn {
			row = append(row, cmp.Or(t.Team, "-"))
		}
		rows = append(rows, row)
	}
	if hasTeamColumn {
		head = append(head, "TEAM")
	}
	format.Table(w, head, rows)
	if len(reduced) > 0 {
		fmt.Fprintf(w, "\nguarantees are reduced to fit the GPUs in service: %s\n", strings.Join(reduced, ", "))
	}
	printTenantNotes(w, tenants)
}

// printTenantNotes says what a table of quotas cannot.
func printTenantNotes(w io.Writer, tenants []apitype.Tenant) {
	for _, t := range tenants {
		if t.Until != nil {
			fmt.Fprintf(w, "\n%s has a temporary quota%s\n", t.Name, format.Printable(temporaryClause(t)))
		}
		isTeamsProblem := func(team apitype.Tenant) bool { return team.Problem == t.TeamProblem }
		if t.TeamProblem != "" && !slices.ContainsFunc(tenants, isTeamsProblem) {
			fmt.Fprintf(w, "\n%s\n", format.Printable(t.TeamProblem))
		}
		if t.Problem != "" {
			fmt.Fprintf(w, "\n%s keeps its earlier quotas, because its entry was refused: %s\n", t.Name, format.Printable(t.Problem))
		}
		if t.NamesakeProblem != "" {
			fmt.Fprintf(w, "\n%s\n", format.Printable(t.NamesakeProblem))
		}
		if t.FloorGPUs > 0 {
			fmt.Fprintf(w, "\n%s have a floor of %s\n", t.Name, quotaText(float64(t.FloorGPUs)))
		}
		if t.FloorProblem != "" {
			fmt.Fprintf(w, "\n%s\n", format.Printable(t.FloorProblem))
		}
	}
}

// sayOwner tells an admin that a tenant is a login's. The admin may have meant somebody else of that name.
func (a *app) sayOwner(t apitype.Tenant) {
	switch kind, _, _ := strings.Cut(t.Owner, " "); kind {
	case "uid":
		a.PrintErrf("tenant %s belongs to the Unix user of that name (%s): its tokens run tasks as that user\n", t.Name, t.Owner)
	case "gid":
		a.PrintErrf("tenant %s belongs to the Unix group of that name (%s), whose members share its tasks and secrets\n", t.Name, t.Owner)
	}
}

const builtInTenantNote = "the tenant " + work.ModelsTenant + " is built in for the served models, and has no members: " +
	"set its quotas with gpupool quota set " + work.ModelsTenant + ", and give a team another name, such as " + work.NamesakeTenant

// tenantCreateOrSetCmd builds "tenants create" if create is true, and otherwise "tenants set".
func (a *app) tenantCreateOrSetCmd(name, short string, create bool) *cobra.Command {
	var flags *quotaFlags
	var expires string
	c := &cobra.Command{
		Use:   name + " TENANT",
		Short: short,
		Args:  cobra.ExactArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			current, err := api.Tenant(ctx, args[0])
			exists := err == nil
			isBuiltIn := args[0] == work.ModelsTenant
			switch {
			case work.IsTeam(args[0]):
				return cmdenv.Usagef("expected a tenant, got a team, which has no tokens: use gpupool quota set %s", args[0])
			case err != nil && !cmdenv.IsNotFound(err):
				return err
			case exists && create && isBuiltIn:
				return errors.New(builtInTenantNote)
			case exists && create:
				return fmt.Errorf("tenant %s already exists: change it with gpupool tenants set, or add a token with gpupool tokens create --tenant %s",
					args[0], args[0])
			case !exists && !create && !isBuiltIn:
				return fmt.Errorf("unknown tenant %s: create it with gpupool tenants create %s", args[0], args[0])
			}
			t, err := flags.put(ctx, api, args[0], current)
			if err != nil {
				return err
			}
			// The server warns about unknown Unix users and unknown GPU models. A new tenant gets a token and needs no
			// Unix user, so without --limit-model, create says only whom the quotas hurt.
			if !create || len(flags.models) > 0 {
				printWarnings(a.Err, t.Warning)
			} else {
				printWarnings(a.Err, t.Affects)
			}
			if create && isBuiltIn {
				a.PrintErrln(builtInTenantNote)
			} else if create {
				return a.makeToken(ctx, api, apitype.TokenSpec{Role: "tenant", Tenant: args[0], ExpiresIn: expires})
			}
			return a.PrintResult(t, "tenant %s updated", t.Name)
		}),
	}
	flags = a.newQuotaFlags(c)
	if create {
		expiresFlag(c, &expires)
	}
	return c
}
