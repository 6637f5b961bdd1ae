package storm

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// formTeam puts two or three tenants into one team.
func (w *world) formTeam() {
	w.applyEventNow(w.randomQuotaOf("team/x", 0))
	for _, name := range []string{"a", "b", "c"}[w.rng.IntN(2):] {
		w.applyEventNow(changeOfTeam(name, "x", 0))
	}
}

// randomTeamChange changes a team's quota or a tenant's team, for good or for a time, or removes a team.
func (w *world) randomTeamChange() engine.Event {
	tenant, team := pick(w, "a", "b", "c"), pick(w, "x", "x", "y")
	var until work.Time
	if w.chance(50) {
		until = w.clock().Add(pick(w, 5*time.Second, time.Minute, 10*time.Minute))
	}
	return pick[engine.Event](w,
		w.randomQuotaOf(work.TeamPrefix+team, until),
		w.randomQuotaOf(work.TeamPrefix+team, 0),
		w.randomQuotaOf(tenant, until),
		changeOfTeam(tenant, team, until),
		changeOfTeam(tenant, pick(w, team, ""), until),
		engine.RemoveTeam{Name: work.TeamPrefix + team})
}

func (w *world) randomQuotaOf(name string, until work.Time) engine.ChangeQuota {
	fields := []work.QuotaField{work.FieldLimit, work.FieldGuarantee, work.FieldMaxRunning, work.FieldWeight}
	return engine.ChangeQuota{Values: w.randomTenant(name), Fields: fields, Until: until}
}

func changeOfTeam(tenant, team string, until work.Time) engine.ChangeQuota {
	fields := []work.QuotaField{work.FieldTeam, work.FieldGuarantee}
	return engine.ChangeQuota{Values: work.Tenant{Name: tenant, Team: team}, Fields: fields, Until: until}
}

// removeTeams also ends the temporary quotas.
func (w *world) removeTeams() {
	for _, team := range w.engine().Teams() {
		w.applyEventNow(engine.RemoveTeam{Name: team.Name})
	}
	for _, t := range w.engine().Tenants() {
		if len(t.Overrides) > 0 {
			w.applyEventNow(engine.ResetQuota{Tenant: t.Name})
		}
	}
}
