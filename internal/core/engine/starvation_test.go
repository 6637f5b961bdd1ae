package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

const longRun = 12 * time.Hour

// largeTaskWait returns how long a task for all GPUs waits amid a stream of short tasks, some of which unpredictably run
// for half a day: in all, and since it last became first.
func largeTaskWait(seed uint64) (wait, asFirst time.Duration, err error) {
	m := newHarness(seed, testConfig(), nil)
	weight := 0.5
	m.setUp(work.Pool{PriorityWeight: &weight}, 1, 8, work.Tenant{Name: "big"}, work.Tenant{Name: "s0"}, work.Tenant{Name: "s1"}, work.Tenant{Name: "s2"})
	busy := func() {
		for m.e.pools.byName["p"].waiting < 6 {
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
	firstSince := began
	for m.now < began.Add(30*24*time.Hour) && m.err == nil {
		if at, ok := m.started[id]; ok {
			return at.Sub(began), at.Sub(firstSince), m.err
		}
		if firstSince = m.now; m.e.tasks[id].Reservation() != nil {
			firstSince = m.e.tasks[id].Reservation().Since
		}
		busy()
		m.pass(m.now.Add(5 * time.Minute))
	}
	return m.now.Sub(began), m.now.Sub(firstSince), m.err
}

// TestWrongPredictionsDoNotStarve checks that neither wrong predictions nor tasks that fit in their tenants' shares can
// starve a large task.
func TestWrongPredictionsDoNotStarve(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			wait, asFirst, err := largeTaskWait(seed)
			if err != nil || asFirst > 4*longRun || wait > queue.MaxWaitForShare+5*longRun {
				t.Errorf("the large task waited %s, %s of it as the first, though no task runs longer than %s: %v", wait, asFirst, longRun, err)
			}
		})
	}
}
