package quota

import (
	"iter"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Capacity belongs to the team, and trust stays with the tenant. What a member is charged, its team is charged too, and
// the limits of both hold. A party is what competes for GPUs: a team, or a tenant without one. Only parties have guarantees,
// so a function about those answers for the party of the tenant that it is given.
//
// A team's totals are derived from its members', and never stored. So a member that changes its team takes its usage along.

// TeamOf returns the entry of a tenant's team, such as team/vision, or "".
func (q *Ledger) TeamOf(tenant string) string { return q.teamOf[tenant] }

// PartyOf returns the entry of a tenant's team, or else the tenant.
func (q *Ledger) PartyOf(tenant string) string {
	if team := q.teamOf[tenant]; team != "" {
		return team
	}
	return tenant
}

// PartyWord is what a message calls a tenant's party.
func (q *Ledger) PartyWord(tenant string) string {
	if q.teamOf[tenant] != "" {
		return "team"
	}
	return "tenant"
}

// SameParty reports whether two tenants are one, or are in one team.
func (q *Ledger) SameParty(a, b string) bool { return a == b || q.AreMates(a, b) }

// AreMates reports whether two different tenants are in one team.
func (q *Ledger) AreMates(a, b string) bool {
	team := q.teamOf[a]
	return team != "" && a != b && team == q.teamOf[b]
}

// Covers reports whether an entry is a tenant itself, or its team.
func (q *Ledger) Covers(entry, tenant string) bool {
	return entry == tenant || entry == q.teamOf[tenant]
}

// Levels yields the entries whose limits hold for a tenant: its own, and then its team's.
func (q *Ledger) Levels(tenant string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if team := q.teamOf[tenant]; yield(tenant) && team != "" {
			yield(team)
		}
	}
}

// Teams lists the teams by name, as they were set.
func (q *Ledger) Teams() (out []work.Tenant) {
	for _, name := range q.teams {
		out = append(out, *q.stored[name])
	}
	return out
}

// LimitedTeamOf is TeamOf, if that team has any limit.
func (q *Ledger) LimitedTeamOf(tenant string) string {
	if team := q.teamOf[tenant]; team != "" && q.HasOwnLimits(team) {
		return team
	}
	return ""
}

// KeepingTeamOf is TeamOf, if that team has a limit or a guarantee, which it can keep for one of its tasks.
func (q *Ledger) KeepingTeamOf(tenant string) string {
	if team := q.teamOf[tenant]; team != "" && (q.HasOwnLimits(team) || q.tenants[team].GuaranteeGPUs > 0) {
		return team
	}
	return ""
}

// parties yields the teams, and the tenants without one, in no order.
func (q *Ledger) parties() iter.Seq2[string, *work.Tenant] {
	return func(yield func(string, *work.Tenant) bool) {
		for name, t := range q.tenants { // map order is irrelevant: callers are promised none
			if (t.Team == "" || q.teamOf[name] == "") && !yield(name, t) {
				return
			}
		}
	}
}

// join makes a tenant a member, and adds its usage to the team's.
func (q *Ledger) join(tenant, teamName string) {
	team := q.tenants[work.TeamPrefix+teamName]
	if team == nil {
		return
	}
	q.teamOf[tenant] = team.Name
	if member := q.usage[tenant]; member != nil {
		q.usageOf(team.Name).include(member)
	}
}

func (u *tenantUsage) include(member *tenantUsage) {
	u.Usage = u.Plus(member.Usage)
	u.byModel = append(u.byModel, make([]int, max(len(member.byModel)-len(u.byModel), 0))...)
	for model, milli := range member.byModel {
		u.byModel[model] += milli
	}
	for pool, from := range member.pools { // map order is irrelevant: sums of whole numbers
		h := u.holdingIn(pool)
		h.resources = resources{h.milli + from.milli, h.cpu + from.cpu, h.mem + from.mem}
		for g, use := range from.gpus { // map order is irrelevant: the same
			old := h.gpus[g]
			h.gpus[g] = gpuUse{old.milli + use.milli, old.shares + use.shares, old.claims + use.claims}
			h.countRemainder(old, -1)
			h.countRemainder(h.gpus[g], 1)
		}
	}
}

// HasOwnGuarantee reports whether an admin has given a tenant a guarantee, and not merely the defaults. A tenant that was
// created with a limit has a copy of the default guarantee.
func (q *Ledger) HasOwnGuarantee(t work.Tenant) bool {
	isCopy := t.Source == "" && t.GuaranteeGPUs == q.defaultGuarantee(t.LimitGPUs)
	return t.GuaranteeGPUs > 0 && t.Source != work.FromDefaults && !isCopy
}
