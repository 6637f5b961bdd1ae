package work

import (
	"fmt"
	"strings"
)

// TeamPrefix marks a name as that of a team. No tenant's name has a slash.
const TeamPrefix = "team/"

// NoTeam is the word for leaving a team, so no team can have that name.
const NoTeam = "none"

// IsTeam reports whether a name is a team's, such as team/vision.
func IsTeam(name string) bool { return strings.HasPrefix(name, TeamPrefix) }

// TeamName removes TeamPrefix from a name.
func TeamName(name string) string { return strings.TrimPrefix(name, TeamPrefix) }

// DescribeHolder names whoever has a quota in a message, as "tenant ann" or "team vision".
func DescribeHolder(name string) string {
	if IsTeam(name) {
		return "team " + TeamName(name)
	}
	return "tenant " + name
}

// CheckTeamName accepts the names that a team can have, without TeamPrefix.
func CheckTeamName(name string) error {
	const maxLength, alphanumeric = 123, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
	switch {
	case name == NoTeam:
		return Invalidf("expected a team's name, got %q, which stands for no team: choose another", name)
	case name == "" || len(name) > maxLength || strings.Trim(name, alphanumeric+"._-") != "" || !strings.Contains(alphanumeric, name[:1]):
		return Invalidf("expected a team's name of up to %d letters, digits and . _ -, beginning with a letter or digit, got %q", maxLength, name)
	}
	return nil
}

// DescribeMembersGuarantee says why a tenant cannot join a team, and begins to say what to do.
func DescribeMembersGuarantee(t Tenant, team string) string {
	return fmt.Sprintf("tenant %s has a guaranteed quota of its own (%.4g), which a member of a team cannot have: "+
		"add that to the guaranteed quota of team %s", t.Name, t.GuaranteeGPUs, team)
}
