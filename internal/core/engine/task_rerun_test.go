package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TestRerunScatteredArray: however the expired tasks lie in an array, repeated reruns submit each
// of their indices exactly once.
func TestRerunScatteredArray(t *testing.T) {
	for seed := range uint64(6) {
		m := newHarness(seed, Config{Models: testModels}, nil)
		m.setUp(work.Pool{TTL: time.Hour}, 1, 1, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
		m.submit(work.Spec{Tenant: "b", Request: work.Request{GPUs: 1}}, 100*time.Hour)
		array := &work.Array{First: 7, Last: 1500, Step: 1 + int(seed%2)}
		first := m.submit(work.Spec{Tenant: "a", Request: work.Request{GPUs: 1}, Array: array, TTL: time.Hour}, time.Minute)
		var want, got []int
		for i := range array.Size() {
			if m.rng.IntN(3) == 0 {
				m.step(Cancel{Task: first + work.TaskID(i), By: "ann"})
			} else {
				want = append(want, array.Index(i))
			}
		}
		m.pass(m.now.Add(2 * time.Hour))
		last := m.e.LastTask()
		for left := len(want); left > 0; {
			ev, err := m.e.PlanRerun(m.e.Task(first), true)
			if err != nil || len(ev.Replaces)+ev.Omitted != left {
				t.Fatalf("seed %d: of %d tasks %d are rerun and %d left: %v", seed, left, len(ev.Replaces), ev.Omitted, err)
			}
			m.step(ev)
			if m.e.Step(m.now, ev).Err == nil {
				t.Errorf("seed %d: the same rerun was accepted twice", seed)
			}
			left = ev.Omitted
		}
		for x := range m.e.TasksAfter(last) {
			if old := m.e.Task(x.RerunOf); old.Index != x.Index || old.RerunTask != x.ID {
				t.Fatalf("seed %d: index %d is a rerun of index %d", seed, x.Index, old.Index)
			}
			got = append(got, x.Index)
		}
		if (m.err != nil) != (want == nil) || !slices.Equal(got, want) {
			t.Errorf("seed %d: %d indices were rerun, want %d: %v", seed, len(got), len(want), m.err)
		}
	}
}

func TestRerunKeepsEachTasksSettings(t *testing.T) {
	for poolLimit, extended := range map[time.Duration]time.Duration{0: 3 * time.Hour, 2 * time.Hour: 2 * time.Hour, time.Minute: 0} {
		m := newHarness(1, Config{Models: testModels}, nil)
		m.setUp(work.Pool{TTL: time.Hour}, 1, 1, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
		m.submit(work.Spec{Tenant: "b", Request: work.Request{GPUs: 1}}, 100*time.Hour)
		array := &work.Array{First: 0, Last: 2, Step: 1}
		first := m.submit(work.Spec{Tenant: "a", Request: work.Request{GPUs: 1}, Priority: work.Normal, Array: array, TTL: time.Hour, MaxRuntime: time.Hour}, time.Minute)
		m.step(ChangeSpec{Task: first, MaxRuntime: new(3 * time.Hour)})
		m.step(ChangeSpec{Task: first + 2, Priority: new(work.Low)})
		m.pass(m.now.Add(2 * time.Hour))
		lowered := m.e.pools.ByName[m.e.Task(first).Spec.Pool].Pool
		lowered.TimeLimits = []work.TimeLimit{{MaxRun: poolLimit}}
		m.step(SetPools{Pools: []work.Pool{lowered}})
		last := m.e.LastTask()
		ev, err := m.e.PlanRerun(m.e.Task(first), true)
		if err != nil {
			t.Fatal(err)
		}
		m.step(ev)
		var got []control.OwnSettings
		for x := range m.e.TasksAfter(last) {
			got = append(got, control.OwnSettings{MaxRuntime: x.Spec.MaxRuntime, Priority: x.Spec.Priority})
		}
		want := []control.OwnSettings{{MaxRuntime: extended, Priority: work.Normal}, {MaxRuntime: time.Hour, Priority: work.Normal}, {MaxRuntime: time.Hour, Priority: work.Low}}
		if extended == 0 { // Every task exceeds the pool's limit.
			want = nil
		}
		if (m.err != nil) != (want == nil) || !slices.Equal(got, want) {
			t.Errorf("with a limit of %s: got %v, want %v: %v", poolLimit, got, want, m.err)
		}
	}
}
