package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const (
	sacctmgrOptions  = `n,noheader p,parsable P,parsable2 s,associations i,immediate Q,quiet` // in the syntax of newOptionTable
	sacctmgrOperands = `show|list assoc|user|account [NAME] [user=NAME] [account=NAME] [withassoc] [format=FIELD,...]`
)

// association is a line of sacctmgr: a team, or a tenant with its account. That is its team, or else the tenant itself.
type association struct {
	account, user string // user is empty for a team
	quota         apitype.Tenant
}

// associationField is a column of sacctmgr.
type associationField struct {
	heading
	key   string // its name in format=
	value func(association) string
}

// associationFields has the columns of show assoc first, in its order. A limit that gpupool lacks is empty, as one that is
// not set.
func associationFields() []associationField {
	plain := func(name string, width int, value func(association) string) associationField {
		return associationField{heading{name, width}, name, value}
	}
	count := func(n int) string { return strings.TrimPrefix(strconv.Itoa(n), "0") }
	unset, account := constant[association](""), func(a association) string { return a.account }
	share := func(a association) string { return fmt.Sprintf("%g", cmp.Or(a.quota.Weight, 1)) }
	return []associationField{
		plain("Cluster", 10, constant[association](job.ClusterName)),
		plain("Account", 10, account),
		plain("User", 10, func(a association) string { return a.user }),
		plain("Partition", 10, unset),
		plain("Share", 9, share),
		plain("Priority", 10, unset),
		plain("GrpJobs", 7, func(a association) string { return count(a.quota.MaxRunning) }),
		plain("GrpTRES", 13, association.limits),
		plain("GrpSubmit", 9, func(a association) string { return count(a.quota.MaxWaiting) }),
		plain("GrpWall", 11, unset), plain("GrpTRESMins", 13, unset), plain("MaxJobs", 7, unset), plain("MaxTRES", 13, unset),
		plain("MaxTRESPerNode", 14, unset), plain("MaxSubmit", 9, unset), plain("MaxWall", 11, unset), plain("MaxTRESMins", 13, unset),
		plain("QOS", 20, constant[association]("high,low,normal")),
		{heading{"Def QOS", 9}, "DefaultQOS", constant[association]("normal")},
		plain("GrpTRESRunMins", 13, unset),

		{heading{"Share", 9}, "Fairshare", share},
		{heading{"Def Acct", 10}, "DefaultAccount", account},
		{heading{"Admin", 9}, "AdminLevel", unset},
		{heading{"Descr", 20}, "Description", account},
		{heading{"Org", 20}, "Organization", account},
		plain("MaxNodes", 8, unset), plain("MaxCPUs", 8, unset), plain("MaxCPUMins", 11, unset),
	}
}

// limits is the association's quota limits as TRES.
func (a association) limits() string {
	var items []string
	other := cmp.Or(a.quota.Limits, &apitype.Resources{})
	if other.CPUs > 0 {
		items = append(items, fmt.Sprintf("cpu=%g", other.CPUs))
	}
	for _, model := range slices.Sorted(maps.Keys(other.Models)) {
		items = append(items, fmt.Sprintf("gres/gpu:%s=%g", gputype.Of(model), other.Models[model]))
	}
	if a.quota.LimitGPUs > 0 {
		items = append(items, fmt.Sprintf("gres/gpu=%g", a.quota.LimitGPUs))
	}
	if other.MemoryMiB > 0 {
		items = append(items, "mem="+formatMemory(other.MemoryMiB))
	}
	return strings.Join(items, ",")
}

// associationQuery is the operands of sacctmgr show.
type associationQuery struct {
	entity                  string // association, user or account
	users, accounts, format []string
	withAssociations        bool
}

func parseAssociationQuery(args []string) (q associationQuery, err error) {
	abbreviates := func(word, name string) bool { return len(word) >= 2 && strings.HasPrefix(name, strings.ToLower(word)) }
	if len(args) < 2 || !abbreviates(args[0], "show") && !abbreviates(args[0], "list") {
		return q, errors.New("expected show assoc, show user or show account; gpupool quota set changes teams and their limits")
	}
	entities := []string{"associations", "users", "accounts"}
	i := slices.IndexFunc(entities, func(name string) bool { return abbreviates(args[1], name) })
	if i < 0 {
		return q, console.Failf("No valid entity in list command: expected assoc, user or account, got %s", args[1])
	}
	q.entity = strings.TrimSuffix(entities[i], "s")
	for _, arg := range args[2:] {
		key, value, hasValue := strings.Cut(arg, "=")
		if !hasValue {
			key, value = "names", arg
		}
		values := strings.FieldsFunc(value, func(r rune) bool { return r == ',' })
		switch word, isName := strings.ToLower(arg), abbreviates(key, "names"); {
		case word == "where" || word == "tree" || abbreviates(key, "clusters"): // There is one cluster, and two levels.
		case len(word) > 4 && abbreviates(word, "withassociations"):
			q.withAssociations = true
		case abbreviates(key, "format"):
			q.format = append(q.format, values...)
		case abbreviates(key, "accounts") || isName && q.entity == "account":
			q.accounts = append(q.accounts, values...)
		case abbreviates(key, "users") || isName:
			q.users = append(q.users, values...)
		default:
			return q, console.Failf("Unknown condition: %s; expected user=, account= or format=", arg)
		}
	}
	return q, nil
}

// columns returns the fields of format=, or else Slurm's default for the entity.
func (q associationQuery) columns() (columns []associationField, err error) {
	fields, format := associationFields(), q.format
	switch {
	case format != nil:
	case q.entity == "association":
		return fields[:slices.IndexFunc(fields, func(f associationField) bool { return f.key == "Fairshare" })], nil
	case q.entity == "user" && q.withAssociations:
		format = strings.Fields("User DefaultAccount AdminLevel Cluster Account Partition Share Priority MaxJobs MaxNodes MaxCPUs MaxSubmit MaxWall MaxCPUMins QOS DefaultQOS")
	case q.entity == "user":
		format = strings.Fields("User DefaultAccount AdminLevel")
	case q.withAssociations:
		format = strings.Fields("Account Description Organization Cluster User Share GrpJobs GrpTRES GrpSubmit")
	default:
		format = strings.Fields("Account Description Organization")
	}
	for _, item := range format {
		name, width, ok := parseHeading(item)
		i := slices.IndexFunc(fields, func(f associationField) bool {
			key := strings.ToLower(f.key)
			return name != "" && (strings.HasPrefix(key, name) || name == key+"s" || name == key+"jobs")
		})
		if i < 0 || !ok {
			return nil, console.Failf("Unknown field '%s': sacctmgr show assoc prints the fields", item)
		}
		column := fields[i]
		column.width = cmp.Or(width, column.width)
		columns = append(columns, column)
	}
	return columns, nil
}

// selects reports whether an association is a line of the answer.
func (q associationQuery) selects(a association) bool {
	allows := func(list []string, name string) bool { return list == nil || slices.Contains(list, name) }
	isAccount := a.user == "" || a.quota.Team == ""
	return (allows(q.users, a.user) || allows(q.users, a.quota.Name)) && allows(q.accounts, a.account) &&
		(q.entity != "user" || a.user != "") && (q.entity != "account" || isAccount || q.withAssociations)
}

// fetchAssociations lists those that the caller may see, by account.
func fetchAssociations(ctx context.Context, api *client.Client) (all []association, err error) {
	site, err := api.SlurmSite(ctx)
	if err != nil {
		return nil, err
	}
	tenants, err1 := api.Tenants(ctx)
	teams, err2 := api.Teams(ctx)
	if err := cmp.Or(err1, err2); console.HasCode(err, work.CodeForbidden) && site.Tenant != "" { // A job may not read quotas.
		tenants, teams = []apitype.Tenant{{Name: site.Tenant, Team: site.Team}}, nil
	} else if err != nil {
		return nil, err
	}
	for _, team := range teams {
		all = append(all, association{account: strings.TrimPrefix(team.Name, apitype.TeamPrefix), quota: team})
	}
	for _, t := range tenants {
		a := association{account: cmp.Or(t.Team, t.Name), user: t.Name, quota: t}
		switch t.Name {
		case work.ModelsTenant:
			continue
		case site.Tenant: // Tools ask for their Unix user, whose tenant may have another name.
			a.user = job.CurrentUser()
		}
		all = append(all, a)
	}
	slices.SortStableFunc(all, func(a, b association) int { return strings.Compare(a.account, b.account) })
	return all, nil
}

func (inv *invocation) sacctmgr(ctx context.Context, opts job.Options, args []string) error {
	q, err := parseAssociationQuery(args)
	if err != nil {
		return err
	}
	q.withAssociations = q.withAssociations || opts.Has("associations")
	columns, err := q.columns()
	if err != nil {
		return err
	}
	api, err := inv.Connect()
	if err != nil {
		return err
	}
	all, err := fetchAssociations(ctx, api)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(a association) bool { return !q.selects(a) })
	headings := make([]heading, len(columns))
	for i, f := range columns {
		headings[i] = f.heading
	}
	return inv.printTable(opts, headings, len(all), func(row, column int) string { return columns[column].value(all[row]) })
}
