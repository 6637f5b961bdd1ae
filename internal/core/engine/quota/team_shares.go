package quota

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A pool is shared among parties, and a team's share among its members. A team's account is the running sum of its
// members', so the cost of a rank does not depend on the team's size.

// sumTeams rebuilds the teams' accounts from their members'.
func (s *Shares) sumTeams() {
	s.teams = map[string]*account{}
	if len(s.ledger.teamOf) == 0 {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(s.accounts)) {
		if team := s.ledger.teamOf[name]; team != "" {
			s.follow(team, &account{}, s.accounts[name])
		}
	}
}

// follow passes a change of a member's account on to its team's.
func (s *Shares) follow(entry string, before, after *account) {
	team := s.teams[entry]
	if team == nil {
		team = &account{weight: s.weight(entry)}
		s.teams[entry] = team
	}
	add := func(member *account, sign int) {
		if member.active() {
			team.memberWeights += int64(sign) * member.weight
		}
		team.waiting += sign * member.waiting
		team.allocated.milli += int64(sign) * member.allocated.milli
		team.sharedRemainder += sign * member.sharedRemainder
	}
	if team.active() {
		s.weights -= team.weight
	}
	add(before, -1)
	add(after, 1)
	if team.active() {
		s.weights += team.weight
	}
	team.setShare(after.at, team.dominantShare+after.dominantShare-before.dominantShare)
	team.decayed = max(team.decayed+after.decayedAt(team.at)-before.decayedAt(team.at), 0)
}

// partyAccount returns the account of a tenant's team, or else its own. It can be nil.
func (s *Shares) partyAccount(tenant string) *account {
	if team := s.ledger.teamOf[tenant]; team != "" {
		return s.teams[team]
	}
	return s.accounts[tenant]
}

// PartyWaits reports whether a tenant or its team mates have queued tasks.
func (s *Shares) PartyWaits(tenant string) bool {
	a := s.partyAccount(tenant)
	return a != nil && a.waiting > 0
}

// HeldByMates is how much of the pool an active tenant's team mates hold, in thousandths of a GPU.
func (s *Shares) HeldByMates(tenant string) int {
	return s.HeldByParty(tenant) - int(s.accounts[tenant].allocated.milli)
}

// OwnShare is the fraction of the pool that is due to an active tenant itself: its part of its party's fair share.
func (s *Shares) OwnShare(tenant string) float64 {
	own, party := s.accounts[tenant], s.partyAccount(tenant)
	entitled, _ := s.entitlement(party)
	if own == party {
		return entitled
	}
	return entitled * fraction(own.weight, party.memberWeights)
}

// ClassInTeam is queue.Rank.InTeam for an active tenant, if it held extraMilli more. What it holds is compared with
// amounts that no start changes at once, because a rank must not improve during a walk.
func (s *Shares) ClassInTeam(now work.Time, tenant string, extraMilli int) int {
	const epsilon = 1e-12
	entry := s.ledger.teamOf[tenant]
	if entry == "" {
		return 0
	}
	a, team := s.accounts[tenant], s.teams[entry]
	if a.weight == team.memberWeights { // No team mate is active.
		return 0
	}
	capacity, _, _ := s.ledger.cluster.Capacity(s.pool)
	teamUsed := team.decayedAt(now)
	entitled, _ := s.entitlement(team)
	teamsPart := max(entitled, teamUsed/max(s.total.decayedAt(now), epsilon))
	if limit := s.ledger.LimitMilli(entry); limit > 0 {
		teamsPart = min(teamsPart, fraction(int64(limit), int64(capacity)))
	}
	held := max(a.dominantShare, fraction(a.allocated.milli+int64(extraMilli), int64(capacity)))
	usage := max(a.decayedAt(now)/max(teamUsed, epsilon), held/max(teamsPart, epsilon))
	return queue.FairShareClass(usage/fraction(a.weight, team.memberWeights)) - queue.BelowShare
}

// HasUsedMore compares the past usage per weight of two team mates, or else of two tenants' parties. Neither need be active.
func (s *Shares) HasUsedMore(now work.Time, tenant, other string) bool {
	a, b := s.partyAccount(tenant), s.partyAccount(other)
	if a == b {
		a, b = s.accounts[tenant], s.accounts[other]
	}
	return a.usedPerWeight(now) > b.usedPerWeight(now)
}

// UsedMilliPerWeight is a tenant's own past usage of all pools, in thousandths of a GPU, divided by its weight.
func (q *Ledger) UsedMilliPerWeight(now work.Time, tenant string) (sum float64) {
	for _, s := range q.pools {
		capacity, _, _ := q.cluster.Capacity(s.pool)
		sum += s.UsedPerWeight(now, tenant) * float64(capacity)
	}
	return sum
}
