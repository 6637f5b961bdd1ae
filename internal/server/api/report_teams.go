package api

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

// rowsByTeam returns each team's total with its members beneath, and then the tenants without a team. A tenant gets its own
// rows, and the total of the team that it is in now.
func (s *poolAPI) rowsByTeam(c caller, r reportBuilder, pools []accounting.PoolUsage) []apitype.ReportRow {
	type key struct{ team, tenant string }
	ownTeam := s.Loop.Auth().Tenants[c.Tenant].InForce().Team
	days := map[key][][]accounting.Day{}
	for _, p := range pools {
		for _, t := range p.Tenants {
			for team, inTeam := range t.Teams { // map order is irrelevant: the keys are sorted below
				if c.seesAllTenants() || c.owns(t.Tenant) {
					days[key{team, t.Tenant}] = append(days[key{team, t.Tenant}], inTeam)
				}
				if team != "" && (c.seesAllTenants() || team == ownTeam) {
					days[key{team, ""}] = append(days[key{team, ""}], inTeam)
				}
			}
		}
	}
	const afterAllTeams = "~"
	byName := func(a, b key) int {
		return cmp.Or(cmp.Compare(cmp.Or(a.team, afterAllTeams), cmp.Or(b.team, afterAllTeams)), cmp.Compare(a.tenant, b.tenant))
	}
	start, end := r.recordedPeriod(r.from, r.to, pools...)
	rows := []apitype.ReportRow{}
	for _, k := range slices.SortedFunc(maps.Keys(days), byName) {
		row := newReportRow(accounting.Sum(days[k]...), end.Sub(start), false /* wholePools */)
		row.Team, row.Tenant = k.team, k.tenant
		rows = append(rows, row)
	}
	return rows
}
