package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// Team is the quotas that some tenants share. A limit of 0 means none.
type Team struct {
	Name        string             `yaml:"name" doc:"Name of the team."`
	Members     []string           `yaml:"members,omitempty" doc:"Tenants, or @GROUP for each member of a Unix group. A tenant is in the team that names it, or else in the first that has one of its groups."`
	Guarantee   *float64           `yaml:"guarantee_gpus,omitempty" range:"0..1000000" doc:"Guaranteed quota of all members together, who have none of their own."`
	LimitGPUs   float64            `yaml:"limit_gpus,omitempty" range:"0..1000000" doc:"Quota limit: most GPUs that all members hold at once. 0: no limit."`
	LimitModels map[string]float64 `yaml:"limit_models,omitempty" doc:"Quota limits by kind of GPU, such as {H100: 2}. Here 0 forbids the model, and * stands for all models."`
	LimitCPUs   float64            `yaml:"limit_cpus,omitempty" range:"0..100000000" doc:"Most CPUs that the members' tasks request at once."`
	LimitMemory Size               `yaml:"limit_memory,omitempty" doc:"Most host memory that the members' tasks request at once."`
	Weight      float64            `yaml:"weight,omitempty" range:"0..1000000" doc:"Fair-share weight of the whole team. Default: 1."`
	MaxRunning  int                `yaml:"max_running,omitempty" range:"0..100000000" doc:"Most running tasks of all members."`

	// Where says where each member stands in the file, for a refusal that only a running server can find.
	Where map[string]string `yaml:"-"`
}

const exampleTeam = `# teams:
#   - name: perception
#     members: ["@vision", ann]  # tenants; @ marks a Unix group
#     guarantee_gpus: 4          # for all members together
#     limit_gpus: 8              # each member's own limits hold too
#     weight: 1                  # a team weighs as much as one tenant without a team
`

// asTenant returns the team's quotas, which have the same keys as a tenant's.
func (t Team) asTenant() Tenant {
	return Tenant{
		Name:        work.TeamPrefix + t.Name,
		Guarantee:   t.Guarantee,
		LimitGPUs:   t.LimitGPUs,
		LimitModels: t.LimitModels,
		LimitCPUs:   t.LimitCPUs,
		LimitMemory: t.LimitMemory,
		Weight:      t.Weight,
		MaxRunning:  t.MaxRunning,
	}
}

// WorkTeams converts the teams for the engine.
func (c Config) WorkTeams() (out []work.Tenant) {
	for _, t := range c.Teams {
		team := t.asTenant().forEngine()
		team.Members = t.Members
		out = append(out, team)
	}
	return out
}

// teamChecker returns the check of each team in turn. The tenants must have been decoded.
func (c Config) teamChecker(root *input.Node) func(string, *Team) error {
	names, teamByMember := map[string]bool{}, map[string]string{}
	return func(key string, t *Team) error {
		keyPrefix := key + "."
		if err := work.CheckTeamName(t.Name); err != nil {
			return keyErrorf(keyPrefix+"name", "%s", err)
		}
		if names[t.Name] {
			return keyErrorf(keyPrefix+"name", "team %s is named twice", t.Name)
		}
		names[t.Name] = true
		if err := cmp.Or(walk(t, keyPrefix, checkTags), t.asTenant().checkGuarantee(keyPrefix), t.asTenant().checkModels(keyPrefix)); err != nil {
			return err
		}
		t.Where = map[string]string{}
		for i, member := range t.Members {
			memberKey := fmt.Sprintf("%smembers[%d]", keyPrefix, i)
			if err := cmp.Or(c.checkGroup(memberKey, member), c.checkMember(memberKey, t.Name, member, teamByMember[member])); err != nil {
				return err
			}
			t.Where[member] = locate(root, keyErrorf(memberKey, "")).Error()
		}
		for _, member := range t.Members {
			teamByMember[member] = t.Name
		}
		return nil
	}
}

// checkMember checks a tenant that a team lists by name. other is an earlier team that lists it too, or "".
func (c Config) checkMember(key, team, member, other string) error {
	i := slices.IndexFunc(c.Tenants, func(t Tenant) bool { return t.Name == member })
	switch {
	case work.IsGroup(member):
	case work.IsTeam(member):
		return keyErrorf(key, "expected a tenant, got the team %q: there are two levels, so list its members", work.TeamName(member))
	case member == work.TenantDefaultsName || !tenantName().MatchString(member):
		return keyErrorf(key, `expected a tenant's name of letters, digits and . _ -, or a Unix group such as "@students", got %q: `+
			"patterns are not supported, so list each member", member)
	case member == work.ModelsTenant:
		return keyErrorf(key, "the built-in tenant %s serves everyone, so it cannot be in a team: a user or namespace of that name is the tenant %s",
			member, work.NamesakeTenant)
	case other != "":
		return keyErrorf(key, "tenant %s is already in team %s, and can be in only one: remove it from either", member, other)
	case i >= 0 && c.Tenants[i].guarantee() > 0:
		return keyErrorf(key, "%s, and remove guarantee_gpus from its entry under tenants", work.DescribeMembersGuarantee(c.Tenants[i].forEngine(), team))
	}
	return nil
}

// RefuseTeams returns c with the teams refused for one of whose members whyNot has a reason.
func (c Config) RefuseTeams(whyNot func(tenant, team string) string) Config {
	c.Refused = slices.Clone(c.Refused)
	c.Teams = slices.DeleteFunc(slices.Clone(c.Teams), func(t Team) bool {
		for _, member := range t.Members {
			hasEntry := slices.ContainsFunc(c.Tenants, func(x Tenant) bool { return x.Name == member }) // That replaces its quotas.
			if why := whyNot(member, t.Name); why != "" && !hasEntry {
				c.Refused = append(c.Refused, Refusal{List: "teams", Name: t.Name, Member: member, Err: &Error{Msg: t.Where[member] + why}})
				return true
			}
		}
		return false
	})
	return c
}

// OfTeams returns the errors of the refused teams, by a name such as team/vision, and by the member that was the cause.
func (all Refusals) OfTeams() map[string]error {
	errs := map[string]error{}
	for _, r := range slices.Backward(all) { // The first error of a name wins.
		if r.List == "teams" {
			errs[work.TeamPrefix+r.Name], errs[r.Member] = r.Err, r.Err
		}
	}
	return errs
}

// unmatchedMembers warns of the members that stand for nobody, or that will not join.
func (c Config) unmatchedMembers(m Machine) (warnings []string) {
	for _, team := range c.Teams {
		for _, member := range team.Members {
			warnings = append(warnings, c.lacksTenant("team "+team.Name, member, m)...)
			for _, t := range c.Tenants {
				switch {
				case t.Name != member && slices.Contains(t.Namespaces, member):
					warnings = append(warnings, fmt.Sprintf("team %s names %s, but the pods of that namespace belong to tenant %s: list that tenant",
						team.Name, member, t.Name))
				case t.Name == member && work.IsGroup(member) && t.guarantee() > 0:
					warnings = append(warnings, fmt.Sprintf("the members of %s stay outside team %s, because each has a guaranteed quota of its own: "+
						"move guarantee_gpus from that entry of tenants to the team", member, team.Name))
				}
			}
		}
	}
	return warnings
}

// unmatchedTeamKinds warns of the kinds in teams' limits that no GPU has.
func (c Config) unmatchedTeamKinds(m Machine) (warnings []string) {
	for _, t := range c.Teams {
		for _, kind := range slices.Sorted(maps.Keys(t.LimitModels)) {
			warnings = append(warnings, m.lacksKind("limit_models of team "+t.Name, "", kind, isKindOf)...)
		}
	}
	return warnings
}
