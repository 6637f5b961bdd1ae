package engine

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// TestReplayDropsDeadlines checks that a follower does not accumulate expired timers.
func TestReplayDropsDeadlines(t *testing.T) {
	w, inv := fleet(1)
	now, leads, follows := work.Time(1), New(testConfig()), New(testConfig())
	var do func(Event)
	do = func(ev Event) {
		out := leads.Step(now, ev)
		for _, f := range out.Facts {
			if err := follows.Replay(now, f); err != nil {
				t.Fatal(err)
			}
		}
		for _, c := range append([]work.Command(nil), out.Commands...) {
			switch c.Action {
			case work.CreateSlices, work.Free:
				do(SuccessEvent(c, c.GPUIDs))
			case work.Start:
				do(SuccessEvent(c, nil))
				do(ProcessExited{Owner: c.Owner, Exit: work.Exit{}})
			}
		}
	}
	do(SetPools{[]work.Pool{w.e.Pools()[0].Pool}})
	do(SetTenant{work.Tenant{Name: "t0"}})
	do(inv)
	for range 500 {
		now = now.Add(time.Minute)
		do(Submit{work.Spec{Tenant: "t0", Pool: "p", TTL: time.Hour, Request: work.Request{GPUs: 1}, Command: []string{"train"}}})
	}
	if leads, follows := len(leads.env.Timers.All()), len(follows.env.Timers.All()); follows > leads || leads > 200 {
		t.Errorf("the leader has %d timers, the follower %d", leads, follows)
	}
}
