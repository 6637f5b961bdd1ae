package control

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Each tenant stores its team, so that it stays there while its Unix groups cannot be looked up, or while the team's entry in
// the file is bad. A change of team stops nothing: the tenant's tasks and past usage count for the new team at once.

// storeTeams records the teams of a file. One that is no longer listed loses its members, but stays until they have moved, so
// that none is without a team in between.
func (am *Admin) storeTeams(file TenantFile) error {
	for _, team := range file.Teams {
		if err := quota.ValidateTeam(team); err != nil {
			return err
		}
	}
	for i, team := range file.Teams {
		team.Source, team.Position = work.FromConfig, i+1
		if old := am.Quota.Entry(team.Name); old != nil {
			team.Overrides = old.Overrides
		}
		am.replace(team)
	}
	for _, team := range am.unlistedTeams(file) {
		team.Members = nil
		am.replace(team)
	}
	return nil
}

func (am *Admin) unlistedTeams(file TenantFile) []work.Tenant {
	return slices.DeleteFunc(am.Quota.Teams(), func(team work.Tenant) bool {
		isListed := slices.ContainsFunc(file.Teams, func(listed work.Tenant) bool { return listed.Name == team.Name })
		mayBeRefused := slices.Contains(file.RefusedTeams, work.TeamName(team.Name)) || slices.Contains(file.RefusedTeams, "")
		return team.Source != work.FromConfig || isListed || mayBeRefused
	})
}

func (am *Admin) removeUnlistedTeams(file TenantFile) {
	for _, team := range am.unlistedTeams(file) {
		am.removeTeam(team.Name)
	}
}

// RemoveTeam removes a team that was made through the API.
func (am *Admin) RemoveTeam(name string) error {
	switch team := am.Quota.Entry(name); {
	case team == nil || !work.IsTeam(name):
		return errNoEntry(work.TeamPrefix + work.TeamName(name))
	case team.Source.IsInFile():
		return am.errConfigured(name)
	}
	am.removeTeam(name)
	return nil
}

func (am *Admin) removeTeam(entry string) {
	name := work.TeamName(entry)
	namesIt := func(o work.Override) bool { return o.Values.Team == name }
	for _, t := range am.Quota.Tenants() {
		if slices.ContainsFunc(t.Overrides, namesIt) {
			t = t.WithoutOverrides(work.FieldTeam)
		}
		if t.ChosenTeam == name {
			t.ChosenTeam = ""
		}
		if t.Team == name {
			t.Team = ""
			t.Team = am.teamFor(t)
		}
		am.replace(t)
	}
	am.Emit(state.TeamRemoved{Name: entry})
}

// assignTeams brings every tenant's team up to date.
func (am *Admin) assignTeams() {
	if len(am.Quota.Teams()) == 0 {
		return
	}
	for _, t := range am.Quota.Tenants() {
		am.storeTenant(t)
	}
}

// teamFor returns the team that a tenant belongs in, apart from overrides. t.Team must be the one that it is in now.
func (am *Admin) teamFor(t work.Tenant) string {
	team, isListed := am.matchingTeam(t)
	isNamed := isListed || t.ChosenTeam != ""
	switch {
	case !am.Quota.HasOwnGuarantee(t):
	case isListed && team == t.Team: // The file is refused for that guarantee, and its team stays as it was.
	case isNamed && t.Source == work.FromGroup: // A rule by name wins over one for a group.
	default:
		return ""
	}
	return team
}

// matchingTeam returns the team that lists a tenant by name, or else the one that an admin chose, or else the first that lists
// one of its groups.
func (am *Admin) matchingTeam(t work.Tenant) (name string, isListed bool) {
	if t.Name == work.ModelsTenant {
		return "", false
	}
	teams := am.Quota.Teams()
	slices.SortStableFunc(teams, func(a, b work.Tenant) int { return a.Position - b.Position })
	for _, team := range teams {
		// Two teams list it only if the entry of one is refused, and that one keeps its members.
		if slices.Contains(team.Members, t.Name) && (name == "" || work.TeamName(team.Name) == t.Team) {
			name = work.TeamName(team.Name)
		}
	}
	if name != "" || t.ChosenTeam != "" {
		return cmp.Or(name, t.ChosenTeam), name != ""
	}
	for _, team := range teams {
		for _, member := range team.Members {
			switch {
			case !work.IsGroup(member):
			case slices.Contains(t.Groups, member):
				return work.TeamName(team.Name), false
			case !slices.Contains(t.CheckedGroups, member) && t.Team != "": // The next lookup decides.
				return t.Team, false
			}
		}
	}
	return "", false
}

// WhyOutsideTeam says why a tenant is not in the team that matches it, or returns "".
func (am *Admin) WhyOutsideTeam(tenant string) string {
	t := am.Quota.Tenant(tenant)
	if t == nil || t.Team != "" || !am.Quota.HasOwnGuarantee(*t) || am.Quota.TeamOf(tenant) != "" {
		return ""
	}
	team, _ := am.matchingTeam(*t)
	if team == "" {
		return ""
	}
	step := "run gpupool quota set " + tenant + " --guarantee 0"
	if t.Source.IsInFile() {
		step = "remove guarantee_gpus from its entry, or its group's, under tenants"
	}
	return fmt.Sprintf("%s, and %s. Until then it stays outside the team", work.DescribeMembersGuarantee(*t, team), step)
}
