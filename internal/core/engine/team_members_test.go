package engine

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func joins(tenant, team string, until work.Time) ChangeQuota {
	return ChangeQuota{Values: work.Tenant{Name: tenant, Team: team}, Fields: []work.QuotaField{work.FieldTeam}, Until: until}
}

func (l *teamLab) isIn(tenant, want string) {
	l.t.Helper()
	if got := l.e.TeamOf(tenant); got != want {
		l.t.Errorf("%s is in team %q, want %q", tenant, got, want)
	}
}

func teamWith(name string, members ...string) work.Tenant {
	return work.Tenant{Name: work.TeamPrefix + name, Members: members}
}

func TestWhichTeamATenantIsIn(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "ann"}, work.Tenant{Name: "bob"})
	configure := func(refused []string, teams ...work.Tenant) {
		l.step(ConfigureTenants{Teams: teams, RefusedTeams: refused})
	}
	groups := []string{"@x", "@y"}
	configure(nil, teamWith("z", "@y"), teamWith("a", "@x", "bob", "later"))
	for _, name := range []string{"ann", "bob"} {
		l.step(SetGroups{Tenant: name, Groups: groups, Checked: groups})
	}
	l.step(SetTenant{work.Tenant{Name: "later"}})
	l.isIn("ann", "z") // the first group in the file
	l.isIn("bob", "a") // by name
	l.isIn("later", "a")

	l.refuses(joins("bob", "z", 0), "the server's configuration file puts tenant bob into team a")
	l.refuses(joins("ann", "", 0), "For a temporary change, add --until")
	l.refuses(joins("ann", "b", 0), `team "b" not found`)
	l.refuses(joins(work.ModelsTenant, "a", 0), "cannot be in a team")
	l.refuses(RemoveTeam{"team/a"}, "team a is defined in the server's configuration file")

	// A refused team stays as it was, even if another now lists its member.
	for _, refused := range []string{"a", ""} {
		configure([]string{refused}, teamWith("z", "@y", "bob"))
		l.isIn("bob", "a")
		l.isIn("later", "a")
	}

	// Nobody is without a team while a new group has not been looked up.
	configure(nil, teamWith("z", "@new"))
	l.isIn("ann", "z")
	l.isIn("later", "")
	l.step(SetGroups{Tenant: "ann", Checked: []string{"@new"}})
	l.isIn("ann", "")

	l.step(joins("ann", "z", 0))
	configure(nil, teamWith("z"))
	l.isIn("ann", "z")
	configure(nil)
	configure(nil, teamWith("z"))
	l.isIn("ann", "")
}

func TestAMemberHasNoGuarantee(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "ann", GuaranteeGPUs: 2})
	file := ConfigureTenants{Teams: []work.Tenant{teamWith("v", "@v", "bob")}, Tenants: []work.Tenant{{Name: "*", GuaranteeGPUs: 1}}}
	l.step(file)
	l.step(SetGroups{Tenant: "ann", Groups: []string{"@v"}, Checked: []string{"@v"}, File: TenantFile(file)})
	l.isIn("ann", "")
	if why := l.e.WhyOutsideTeam("ann"); !strings.Contains(why, "add that to the guaranteed quota of team v, and run gpupool quota set ann --guarantee 0") {
		t.Errorf("ann is outside because %q", why)
	}
	l.refuses(joins("ann", "v", 0), "add --guarantee 0")
	l.step(SetTenant{work.Tenant{Name: "ann"}})
	l.isIn("ann", "v")
	l.refuses(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 1}}, "set that of team/v")

	l.refuses(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 2}}, "tenant bob is in team v")

	// The default guarantee keeps nobody out, and is not in force for a member.
	l.step(SetTenant{work.Tenant{Name: "bob"}})
	l.isIn("bob", "v")
	if gpus, _ := l.e.GuaranteeInForce("bob"); gpus != 0 {
		t.Errorf("bob has a guarantee of %g", gpus)
	}
}

func deadline(name string, guarantee, limit float64, until work.Time) Event {
	values := work.Tenant{Name: name, GuaranteeGPUs: guarantee, LimitGPUs: limit}
	return AdminChange{ChangeQuota{Values: values, Fields: []work.QuotaField{work.FieldGuarantee, work.FieldLimit}, Until: until}}
}

func (l *teamLab) hasLimit(name string, want int) {
	l.t.Helper()
	if got := l.e.quota.LimitMilli(name); got != 1000*want {
		l.t.Errorf("%s has a limit of %d thousandths, want %d GPUs", name, got, want)
	}
}

func TestEndOfATemporaryQuotaStopsNothing(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 2), work.Tenant{Name: "out", GuaranteeGPUs: 2}, work.Tenant{Name: "third"})
	l.refuses(deadline("team/v", 6, 8, 0), "For a temporary change, add --until")
	l.refuses(deadline("team/v", 6, 8, l.now), "expected an end in the future")
	l.refuses(deadline("team/v", 9, 8, l.now.Add(time.Hour)), "exceeds its quota limit of 8")
	l.refuses(deadline("team/typo", 6, 8, l.now.Add(time.Hour)), "not found")
	l.refuses(deadline("ann", 1, 8, l.now.Add(time.Hour)), "a member has no guaranteed quota")

	l.step(deadline("team/v", 6, 8, l.now.Add(5*time.Hour)))
	l.step(ConfigureTenants{Teams: []work.Tenant{teamOfThree(3, 2)}})
	first, second := l.job("ann", 6, 100*time.Hour), l.job("third", 2, 100*time.Hour)
	l.pass(l.now.Add(6 * time.Hour))
	l.runsNow(first, second)
	l.hasLimit("team/v", 3)
	l.waits(l.job("cy", 1, time.Hour), "team v uses 6 GPUs of its quota limit of 3")
	if risks := l.e.DescribeRisks(first); len(risks) != 1 {
		t.Errorf("its user is told %q", risks)
	}
	owner := l.job("out", 2, time.Hour)
	l.pass(l.now.Add(20 * time.Minute))
	l.runsNow(owner)
}

func TestOneMemberLeavesForADeadline(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(2, 2))
	l.step(ChangeQuota{Values: work.Tenant{Name: "ann", GuaranteeGPUs: 4}, Fields: []work.QuotaField{work.FieldTeam, work.FieldGuarantee}, Until: l.now.Add(time.Hour)})
	l.step(ChangeQuota{Values: work.Tenant{Name: "ann", LimitGPUs: 5}, Fields: []work.QuotaField{work.FieldLimit}, Until: l.now.Add(3 * time.Hour)})
	l.refuses(ChangeQuota{Values: work.Tenant{Name: "ann", GuaranteeGPUs: 1}, Fields: []work.QuotaField{work.FieldGuarantee}}, "is in team v")
	task := l.job("ann", 4, 9*time.Hour)
	l.pass(l.now.Add(2 * time.Hour))
	l.runsNow(task)
	l.isIn("ann", "v")
	l.hasLimit("ann", 5)
	l.step(ResetQuota{Tenant: "ann"})
	l.hasLimit("ann", 0)
	l.isIn("ann", "v")
}

func TestTemporaryQuotaKeepsItsDate(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0))
	end := l.now.Add(10 * time.Hour)
	l.step(deadline("team/v", 0, 8, end))
	stepClock := func(by time.Duration) {
		l.now = l.now.Add(by)
		l.step(SetClock{ClockSet: ClockSet{Step: by}})
	}
	stepClock(400 * time.Hour)
	l.hasLimit("team/v", 4)
	stepClock(-395 * time.Hour) // The clock was wrong.
	l.hasLimit("team/v", 8)

	snapshot, err := l.e.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(testConfig(), snapshot)
	if err != nil {
		t.Fatal(err)
	}
	if restored.Step(end.Add(time.Hour), Tick{}); restored.quota.LimitMilli("team/v") != 4000 {
		t.Error("it has outlasted a restart")
	}
	l.pass(end - 1)
	l.hasLimit("team/v", 8)
	l.pass(end.Add(time.Second))
	l.hasLimit("team/v", 4)
}

// The command line sends all limits by model, also those that it read from a temporary quota.
func TestLimitOnOneModelLeavesAnotherTemporary(t *testing.T) {
	l := newTeamLab(t, 8, teamOfThree(4, 0))
	type limits = map[string]float64
	set := func(until work.Time, models limits) {
		l.step(ChangeQuota{Values: work.Tenant{Name: "ann", LimitModels: models}, Fields: []work.QuotaField{work.FieldModels}, Until: until})
	}
	has := func(want limits) {
		t.Helper()
		if got := l.e.quota.Entry("ann").InForce().LimitModels; !maps.Equal(got, want) {
			t.Errorf("got the limits %v, want %v", got, want)
		}
	}
	set(0, limits{"A100": 1, "T4": 1})
	set(l.now.Add(time.Hour), limits{"A100": 4, "T4": 1})
	set(0, limits{"A100": 4, "H100": 2})
	has(limits{"A100": 4, "H100": 2})
	l.pass(l.now.Add(2 * time.Hour))
	has(limits{"A100": 1, "H100": 2})

	for _, lasting := range []float64{1, 3, 4} { // Naming the model itself ends its temporary limit.
		set(l.now.Add(time.Hour), limits{"A100": 4, "H100": 2})
		set(0, limits{"A100": lasting, "H100": 2})
		if end := l.e.quota.Entry("ann").NextOverrideEnd(); end != 0 {
			t.Errorf("a limit of %g ends at %s", lasting, end.Text())
		}
		has(limits{"A100": lasting, "H100": 2})
	}
}
