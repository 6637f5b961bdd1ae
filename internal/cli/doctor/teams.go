package doctor

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// addTeams names the tenants that are not in the team that the configuration has for them, and those that are in none.
func (r *Report) addTeams(quotas []apitype.Tenant) {
	var alone []string
	for _, t := range quotas {
		isUnused := t.Name == "default" && t.Tokens+t.Running+t.Waiting == 0 // Every installation begins with that tenant.
		switch {
		case t.TeamProblem != "":
			r.add("gpupool", "teams", warn("%s", format.Printable(t.TeamProblem)))
		case t.Team == "" && !work.IsTeam(t.Name) && t.Name != work.ModelsTenant && !isUnused:
			alone = append(alone, t.Name)
		}
	}
	if len(alone) > 0 && slices.ContainsFunc(quotas, func(t apitype.Tenant) bool { return work.IsTeam(t.Name) }) {
		r.add("gpupool", "teams", warn("these tenants are in no team, so by default each has as large a fair share as a whole team: %s. "+
			"List them under teams, or give the teams a higher weight", format.Printable(strings.Join(alone, ", "))))
	}
}
