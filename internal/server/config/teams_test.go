package config

import (
	"strings"
	"testing"
)

func TestBadTeamsAreNamedWithTheirLine(t *testing.T) {
	for entry, want := range map[string]string{
		"{name: good}":              "teams[1].name: team good is named twice",
		"{name: none}":              "stands for no team",
		"{name: a/b}":               "teams[1].name: expected a team's name",
		"{members: [bob]}":          "expected a team's name",
		"{name: x, max_waiting: 3}": "max_waiting",
		"{name: x, limit_gpus: 1, guarantee_gpus: 2}": "teams[1].guarantee_gpus: expected at most limit_gpus",
		"{name: x, limit_models: {H100: -1}}":         "teams[1].limit_models",
		"{name: x, members: [bob, ann]}":              "teams[1].members[1]: tenant ann is already in team good",
		"{name: x, members: [team/good]}":             "there are two levels",
		"{name: x, members: [models]}":                "cannot be in a team",
		`{name: x, members: ["*"]}`:                   "patterns are not supported",
		`{name: x, members: ["@"]}`:                   "the name of one Unix group",
		"{name: x, members: [rich]}":                  "add that to the guaranteed quota of team x, and remove guarantee_gpus",
	} {
		c, err := Parse("f.yaml", []byte("tenants: [{name: rich, guarantee_gpus: 1}]\nteams:\n  - {name: good, members: [ann]}\n  - "+entry))
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "[4:") || len(c.Teams) != 1 {
			t.Errorf("%s: %v; %d teams are left", entry, err, len(c.Teams))
		}
	}
}

func TestMembersThatWillNotJoinOnlyWarn(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`
tenants: [{name: "@no-such-group", guarantee_gpus: 1}, {name: ml, namespaces: [dev]}]
teams: [{name: x, members: [no-such-user, "@no-such-group", dev], limit_gpus: 0}]`))
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(append(c.unmatchedMembers(Machine{HasTenant: func(string) bool { return false }}), c.Warnings...), "\n")
	for _, want := range []string{"team x names no-such-user, which is no known tenant", "team x names the group @no-such-group",
		"stay outside team x", "belong to tenant ml", "team x has limit_gpus: 0"} {
		if !strings.Contains(got, want) {
			t.Errorf("no warning says %q:\n%s", want, got)
		}
	}
}
