package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

func newTeamWorld(seed uint64) *world {
	w := newWorld(seed)
	w.teams = rand.New(rand.NewPCG(seed, 12))
	return w
}

func drawOne[T any](rng *rand.Rand, xs ...T) T { return xs[rng.IntN(len(xs))] }

func drawTeamQuota(rng *rand.Rand, name string) work.Tenant {
	x := work.Tenant{Name: name, Weight: drawOne(rng, 0, 0, 0.5, 3), LimitGPUs: drawOne(rng, 0., 1, 2, 3, 4)}
	x.GuaranteeGPUs = min(drawOne(rng, 0, 0, 0.5, 1, 2, 4), max(x.LimitGPUs, 4-4*x.LimitGPUs))
	switch rng.IntN(8) {
	case 0:
		x.LimitModels = map[string]float64{"H100": float64(rng.IntN(4))}
	case 1:
		x.LimitCPUMilli = 7000
	case 2:
		x.MaxRunning = 1 + rng.IntN(3)
	}
	return x
}

// teamEvent draws a change of the file's teams, of a team's quota or of a tenant's team, for good or for a time.
func (w *world) teamEvent() Event {
	rng := w.teams
	tenant, team := drawOne(rng, "a", "b", "c"), drawOne(rng, "x", "x", "y")
	var until work.Time
	if rng.IntN(2) == 0 {
		until = w.now.Add(drawOne(rng, time.Second, 20*time.Second, 3*time.Minute, time.Hour))
	}
	someFields := slices.DeleteFunc(work.QuotaFields(), func(f work.QuotaField) bool { return f == work.FieldTeam || rng.IntN(3) == 0 })
	switch n := rng.IntN(12); {
	case len(w.e.Teams()) == 0 || n < 2:
		file := ConfigureTenants{Teams: []work.Tenant{drawTeamQuota(rng, "team/x")}}
		file.Teams[0].Members = drawOne(rng, []string{"a", "b", "c"}, []string{"a", "b"}, []string{"b", "c"}, []string{"@g"})
		if len(w.e.Teams()) > 0 && rng.IntN(4) == 0 {
			file = ConfigureTenants{RefusedTeams: drawOne(rng, nil, []string{"x"})}
		}
		return file
	case n < 5:
		return ChangeQuota{Values: drawTeamQuota(rng, work.TeamPrefix+team), Fields: someFields, Until: until}
	case n < 8:
		joins := work.Tenant{Name: tenant, Team: drawOne(rng, team, team, team, "")}
		return ChangeQuota{Values: joins, Fields: []work.QuotaField{work.FieldTeam, work.FieldGuarantee}, Until: until}
	case n < 9:
		return ChangeQuota{Values: drawTeamQuota(rng, tenant), Fields: append(someFields, work.FieldTeam), Until: until}
	case n < 10:
		return SetGroups{Tenant: tenant, Groups: drawOne(rng, nil, []string{"@g"}, []string{"@g"}), Checked: []string{"@g"}}
	case n < 11:
		return ResetQuota{Tenant: drawOne(rng, tenant, work.TeamPrefix+team)}
	}
	return RemoveTeam{Name: work.TeamPrefix + team}
}

func (w *world) teamStep() error {
	if w.teams == nil {
		return nil
	}
	if len(w.e.Teams()) == 0 { // Guarantees would keep most tenants outside.
		for _, name := range []string{"a", "b", "c"} {
			if err := w.step(ChangeQuota{Values: work.Tenant{Name: name}, Fields: []work.QuotaField{work.FieldGuarantee}}); err != nil {
				return err
			}
		}
	} else if w.teams.IntN(100) >= 15 {
		return w.checkTeams()
	}
	return errors.Join(w.step(AdminChange{w.teamEvent()}), w.checkTeams())
}

// checkTeams verifies that each team's usage is that of its members, and that no override outlasts its end.
func (w *world) checkTeams() error {
	held := map[string]int{}
	for _, t := range slices.Concat(w.e.Teams(), w.e.Tenants()) {
		if end := t.NextOverrideEnd(); end != 0 && end <= w.e.Now() {
			return fmt.Errorf("an override of %s has outlasted its end", t.Name)
		}
		if team := t.InForce().Team; team != "" {
			held[work.TeamPrefix+team] += w.e.Usage(t.Name).Milli
		}
	}
	for _, team := range w.e.Teams() {
		if got := w.e.Usage(team.Name).Milli; got != held[team.Name] {
			return fmt.Errorf("%s holds %d, and its members %d", team.Name, got, held[team.Name])
		}
		delete(held, team.Name)
	}
	if len(held) > 0 {
		return fmt.Errorf("some tenants are in teams that do not exist: %v", held)
	}
	return nil
}

func TestTeamsInRandomHistories(t *testing.T) {
	t.Parallel()
	n := hosttest.Scaled(t, *histories/20)
	if testing.Short() {
		n = min(n, 20)
	}
	for seed := range uint64(n) {
		exemptions.Judge(t, seed, newTeamWorld(seed).play(nil))
	}
}

// The checker must notice a placement beyond a team's limit. Here the engine never learns of that limit.
func TestTeamLimitMutationIsCaught(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "team/v", Members: []string{"a", "b"}}, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
	l.job("a", 1, time.Hour)
	limited := l.e.Teams()[0]
	limited.LimitGPUs = 1
	l.ledger.replica.record(TeamSet{Team: limited})
	out := l.e.Step(l.now, Submit{work.Spec{Tenant: "b", Pool: l.pool(), Priority: work.Normal, Request: work.Request{GPUs: 1}, Command: []string{"x"}}})
	err := l.ledger.Add(l.e, out.Facts)
	l.ledger = nil
	if err == nil || !strings.Contains(err.Error(), "team/v now holds 2000") {
		t.Errorf("the checker says %v", err)
	}
}
