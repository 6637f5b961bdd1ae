package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const longRun = 12 * time.Hour

// largeTaskWait returns how long a task for all GPUs waits amid a stream of short tasks, some of which unpredictably run
// for half a day.
func largeTaskWait(seed uint64) (time.Duration, error) {
	m := newHarness(seed, testConfig(), nil)
	weight := 0.5
	m.setUp(work.Pool{PriorityWeight: &weight}, 1, 8, work.Tenant{Name: "big"}, work.Tenant{Name: "s0"}, work.Tenant{Name: "s1"}, work.Tenant{Name: "s2"})
	busy := func() {
		for m.e.pools.ByName["p"].Waiting < 6 {
			runs := time.Duration(5+m.rng.IntN(5)) * time.Minute
			if m.rng.IntN(25) == 0 {
				runs = longRun
			}
			m.submit(work.Spec{Tenant: fmt.Sprint("s", m.rng.IntN(3)), Request: work.Request{GPUs: 1}, Name: "train"}, runs)
		}
	}
	for range 4 * 24 * 12 {
		busy()
		m.pass(m.now.Add(5 * time.Minute))
	}
	id, began := m.submit(work.Spec{Tenant: "big", Request: work.Request{GPUs: 8}}, time.Hour), m.now
	for m.now < began.Add(30*24*time.Hour) && m.err == nil {
		if at, ok := m.started[id]; ok {
			return at.Sub(began), m.err
		}
		busy()
		m.pass(m.now.Add(5 * time.Minute))
	}
	return m.now.Sub(began), m.err
}

// TestWrongPredictionsDoNotStarve checks that wrong predictions cannot starve a large task.
func TestWrongPredictionsDoNotStarve(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			wait, err := largeTaskWait(seed)
			t.Logf("it waited %.1f h", wait.Hours())
			if err != nil || wait > 4*longRun {
				t.Errorf("the large task waited %s, though no task runs longer than %s: %v", wait, longRun, err)
			}
		})
	}
}

func TestDemotedTaskIsToldUntilWhen(t *testing.T) {
	l := newSweepLab(0, 8)
	l.submit(work.Spec{Tenant: "s1", Request: work.Request{GPUs: 1}}, time.Hour)
	l.sweep(work.Spec{Tenant: "s0", Request: work.Request{GPUs: 1}}, 20, 10*time.Hour)
	l.pass(l.now.Add(2 * time.Hour))
	until := l.now.Add(7 * 24 * time.Hour).Text()
	for _, tenant := range []string{"s1", "new"} {
		x, _ := l.e.Explain(l.submit(work.Spec{Tenant: tenant, Request: work.Request{GPUs: 8}}, time.Hour))
		if hasUsage := tenant == "s1"; strings.Contains(x.Demotion, until) != hasUsage {
			t.Errorf("tenant %s is told %q", tenant, x.Demotion)
		}
	}
}
