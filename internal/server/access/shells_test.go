package access

import (
	"log/slog"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// TestShellKeptForRerun: an environment is stored only as long as a task or its rerun may need it.
func TestShellKeptForRerun(t *testing.T) {
	failed := engine.StateChanged{Task: 1, State: work.Failed}
	for name, tc := range map[string]struct {
		facts []engine.Fact
		later time.Duration
		kept  bool
	}{
		"succeeded":            {facts: []engine.Fact{engine.StateChanged{Task: 1, State: work.Succeeded}}, kept: true},
		"cancelled":            {facts: []engine.Fact{engine.StateChanged{Task: 1, State: work.StateCancelled}}, kept: true},
		"expired":              {facts: []engine.Fact{engine.StateChanged{Task: 1, State: work.Expired}}, kept: true},
		"failed yesterday":     {facts: []engine.Fact{failed}, later: 24 * time.Hour, kept: true},
		"failed a week ago":    {facts: []engine.Fact{failed}, later: rerunRetention},
		"failed and forgotten": {facts: []engine.Fact{failed, engine.TasksPurged{Tasks: []work.TaskID{1}}}},
		"failed and rerun":     {facts: []engine.Fact{failed, engine.Submitted{Task: 2, Spec: &work.Spec{}, RerunOf: 1}}},
	} {
		store := secrets.Store{Dir: t.TempDir()}
		stored, err := store.SaveShell("a", "", secrets.Shell{Dir: "/work"})
		if err != nil {
			t.Fatal(err)
		}
		s := newShells(store, slog.New(slog.DiscardHandler))
		events := []loop.Event{{Fact: engine.Submitted{Task: 1, Spec: &work.Spec{Tenant: "a", ShellEnvName: stored}}}}
		for _, f := range tc.facts {
			events = append(events, loop.Event{Fact: f})
		}
		s.Commit(loop.Commit{Events: events})
		s.Commit(loop.Commit{At: work.Time(tc.later)})
		if _, err := store.Shell("a", stored); (err == nil) != tc.kept {
			t.Errorf("%s: reading the environment gives %v, want it kept: %v", name, err, tc.kept)
		}
	}
}

// A start in a wrong year, and the one after it, must leave a task that can be rerun.
func TestShellSurvivesAWrongYear(t *testing.T) {
	const years = 3 * 365 * 24 * time.Hour
	store := secrets.Store{Dir: t.TempDir()}
	stored, err := store.SaveShell("a", "", secrets.Shell{Dir: "/work"})
	if err != nil {
		t.Fatal(err)
	}
	e, s := engine.New(engine.Config{KeepEnded: 10}), newShells(store, slog.New(slog.DiscardHandler))
	now := work.Time(20 * years)
	commit := func(facts ...engine.Fact) {
		c := loop.Commit{At: now}
		for _, f := range facts {
			if err := e.Replay(now, f); err != nil {
				t.Fatal(err)
			}
			c.Events = append(c.Events, loop.Event{At: now, Fact: f})
		}
		s.Commit(c)
	}
	expect := func(when string, isKept bool) {
		if _, err := store.Shell("a", stored); (err == nil) != isKept {
			t.Fatalf("%s, reading the environment gives %v", when, err)
		}
	}
	commit(engine.PoolSet{Pool: work.Pool{Name: "p"}}, engine.TenantSet{Tenant: work.Tenant{Name: "a"}},
		engine.Submitted{Task: 1, Spec: &work.Spec{Tenant: "a", Pool: "p", ShellEnvName: stored}}, engine.StateChanged{Task: 1, State: work.Failed})

	now = now.Add(years)
	commit(engine.ClockSet{Step: years})
	expect("in the wrong year", true)
	s.Seed(e)
	expect("after a restart", true)
	now = now.Add(-years)
	commit(engine.ClockSet{Step: -years})
	expect("in the right year", true)
	now = now.Add(rerunRetention)
	commit()
	expect("a week later", false)
}
