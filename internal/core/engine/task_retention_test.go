package engine

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

func retentionHarness(seed uint64, keep int) *harness {
	cfg := testConfig()
	cfg.KeepEnded = keep
	m := newHarness(seed, cfg, nil)
	m.setUp(work.Pool{}, 1, 1, work.Tenant{Name: "ann"}, work.Tenant{Name: "bob"})
	return m
}

func (m *harness) runToEnd(tenant string) work.TaskID {
	id := m.submit(work.Spec{Tenant: tenant, Request: work.Request{GPUs: 1}}, time.Second)
	m.pass(m.now.Add(time.Minute))
	return id
}

func (m *harness) cancelHeld(tenant string) work.TaskID {
	id := m.submit(work.Spec{Tenant: tenant, Hold: true}, time.Second)
	m.step(Cancel{Task: id})
	return id
}

// Whatever Bob does, Ann keeps her few recent tasks, and whoever waits for a task can read how it ended.
func TestRetentionSparesTheNeighbour(t *testing.T) {
	for seed := range uint64(20) {
		keep := 10 + 3*int(seed)
		m := retentionHarness(seed, keep)
		anns := []work.TaskID{m.cancelHeld("ann")}
		for range keep/2 - 2 {
			anns = append(anns, m.runToEnd("ann"))
		}
		for range 4 * keep {
			act := m.cancelHeld
			if m.rng.IntN(20) < int(seed) {
				act = m.runToEnd
			}
			if id := act("bob"); m.e.Task(id) == nil {
				t.Fatalf("seed %d: task %d was purged as it ended", seed, id)
			}
		}
		m.now = m.now.Add(time.Minute)
		m.step(Tick{})
		for _, id := range anns {
			if m.e.Task(id) == nil {
				t.Errorf("seed %d: Ann's task %d is gone", seed, id)
			}
		}
		if n := len(m.e.Tasks()); n < keep || n > keep+keep/10 {
			t.Errorf("seed %d: %d tasks are retained, want about %d", seed, n, keep)
		}
		if m.e.PurgedUntil("ann") != 0 || m.e.PurgedUntil("bob") == 0 {
			t.Errorf("seed %d: only Bob's history is cut, got %v", seed, m.e.taskStore.PurgedUntil)
		}
	}
}

func TestRetentionOrder(t *testing.T) {
	m := retentionHarness(1, 6)
	old := m.runToEnd("ann")
	m.pass(m.now.Add(8 * 24 * time.Hour))
	m.runToEnd("ann")
	ofLargest := m.runToEnd("bob")
	m.runToEnd("bob")
	neverRan := m.cancelHeld("bob")
	m.cancelHeld("bob")
	m.pass(m.now.Add(time.Minute))
	for _, want := range []work.TaskID{neverRan, old, ofLargest} {
		m.runToEnd("bob")
		if m.e.Task(want) != nil || len(m.e.Tasks()) != 6 {
			t.Fatalf("task %d should be the next to go, but %v are left", want, m.e.taskStore.Ended)
		}
	}
}

func TestEarlierSnapshotKnowsThatItIsCut(t *testing.T) {
	m := retentionHarness(1, 3)
	for range 5 {
		m.runToEnd("ann")
	}
	s := state.Snapshot{SmallState: m.e.smallState(), BulkState: m.e.bulkState()}
	s.Sort()
	s.PurgedUntil, s.Version = nil, 9
	b, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	e, err := Restore(testConfig(), b)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := e.PurgedUntil("ann"), e.Task(3).Ended; got != want {
		t.Errorf("the history is cut at %s, want %s", got.Text(), want.Text())
	}
}

// failSweep submits tasks that a failed dependency then cancels.
func (m *harness) failSweep(tenant string, n int) (ids []work.TaskID) {
	first := m.submit(work.Spec{Tenant: tenant, Hold: true}, time.Second)
	for range n {
		ids = append(ids, m.submit(work.Spec{Tenant: tenant, After: []work.TaskID{first}}, time.Second))
	}
	m.step(Cancel{Task: first})
	m.pass(m.now.Add(time.Minute))
	return ids
}

func TestSweepThatNeverRanIsKnownNextMorning(t *testing.T) {
	const keep = 20
	for name, overnight := range map[string]func(*harness){
		"quiet":     func(*harness) {},
		"cancelled": func(m *harness) { m.cancelHeld("eve") },
		"failed":    func(m *harness) { m.failSweep("eve", 7) },
	} {
		t.Run(name, func(t *testing.T) {
			m := retentionHarness(1, keep)
			m.step(SetTenant{work.Tenant{Name: "eve"}})
			var results []work.TaskID
			for range keep {
				results = append(results, m.runToEnd("ann"))
			}
			sweep := m.failSweep("bob", 8)
			for range 100 {
				overnight(m)
				m.pass(m.now.Add(15 * time.Minute))
				m.step(Tick{})
				if n := len(m.e.Tasks()); n > 3*keep {
					t.Fatalf("the history has grown to %d tasks", n)
				}
			}
			// The others' latest task for each reason counts towards keep_ended.
			for _, id := range append(results[4:], sweep...) {
				if m.e.Task(id) == nil {
					t.Errorf("task %d is gone", id)
				}
			}
			m.pass(m.now.Add(4 * 24 * time.Hour))
			m.step(Tick{})
			if n := len(m.e.Tasks()); n > keep+keep/10 || m.err != nil {
				t.Errorf("%d tasks are left after four days: %v", n, m.err)
			}
		})
	}
}
