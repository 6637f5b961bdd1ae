package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// fetchWithTeams is fetchTenants with the teams that belong to the answer. Each team is followed by its members.
func fetchWithTeams(ctx context.Context, api *client.Client, names []string) ([]apitype.Tenant, error) {
	rows, err := fetchTenants(ctx, api, names)
	var more []apitype.Tenant
	switch {
	case err != nil:
		return rows, err
	case len(names) == 0:
		if more, err = api.Teams(ctx); cmdenv.IsNotFound(err) { // The server is older than teams.
			err = nil
		}
	case work.IsTeam(names[0]):
		more, err = api.Tenants(ctx)
		more = slices.DeleteFunc(more, func(t apitype.Tenant) bool { return t.Team != work.TeamName(names[0]) })
	case rows[0].Team != "":
		more, err = fetchTenants(ctx, api, []string{work.TeamPrefix + rows[0].Team})
	}
	rows = append(rows, more...)
	slices.SortStableFunc(rows, func(a, b apitype.Tenant) int { return strings.Compare(placeInTable(a), placeInTable(b)) })
	return rows, err
}

// placeInTable sorts the teams first, and each team's members beneath it.
func placeInTable(t apitype.Tenant) string {
	switch {
	case work.IsTeam(t.Name):
		return work.TeamName(t.Name)
	case t.Team != "":
		return t.Team + " "
	}
	return "~"
}

func teamClause(team string) string {
	if team == "" {
		return ""
	}
	return ", in team " + team
}

// temporaryClause says when a temporary quota ends, and which settings change then.
func temporaryClause(t apitype.Tenant) string {
	if t.Until == nil || t.Then == nil {
		return ""
	}
	then, changes := t.Then, []string{}
	add := func(setting, now, later string) {
		if now != later {
			changes = append(changes, setting+" "+later)
		}
	}
	count := func(n int) string {
		if n == 0 {
			return "unlimited"
		}
		return fmt.Sprint(n)
	}
	add("quota limit", quotaText(t.LimitGPUs), quotaText(then.LimitGPUs))
	add("guaranteed quota", quotaText(t.Guarantee), quotaText(then.Guarantee))
	add("weight", format.Count(t.Weight), format.Count(then.Weight))
	add("most running tasks", count(t.MaxRunning), count(then.MaxRunning))
	add("most queued tasks", count(t.MaxWaiting), count(then.MaxWaiting))
	add("other limits", otherLimits(t.Limits), otherLimits(then.Limits))
	if then.Team != nil {
		add("team", cmp.Or(t.Team, work.NoTeam), cmp.Or(*then.Team, work.NoTeam))
	}
	text := fmt.Sprintf(", until %s; then %s", localTime(*t.Until), cmp.Or(strings.Join(changes, ", "), "the same"))
	if then.Until != nil {
		text += "; other settings last until " + localTime(*then.Until)
	}
	return text
}

func localTime(t time.Time) string { return t.Local().Format("Mon 2006-01-02 15:04 MST") }

// otherLimits is resourceLimits without the usage.
func otherLimits(limits *apitype.Resources) string {
	if limits == nil {
		return "none"
	}
	var out []string
	for _, model := range slices.Sorted(maps.Keys(limits.Models)) {
		out = append(out, format.Count(limits.Models[model])+" "+model)
	}
	if limits.CPUs > 0 {
		out = append(out, fmt.Sprintf("%g CPUs", limits.CPUs))
	}
	if limits.MemoryMiB > 0 {
		out = append(out, work.FormatMiB(limits.MemoryMiB))
	}
	return strings.Join(out, " and ")
}
