package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

var preemptionMutations = []mutation{
	{"preempted capacity goes to the preemptor", "the capacity is not reserved", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if r, ok := f.(ReservationSet); ok && len(r.ReclaimVictims)+len(r.OtherVictims) > 0 {
				r.Parts = []work.Part{{Host: r.Parts[0].Host}}
				return r
			}
			return f
		}
	}, "which was preempted for task", true},
	{"a preemptor waits for its pending victims", "the reservation loses its victims", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if r, ok := f.(ReservationSet); ok {
				r.ReclaimVictims, r.OtherVictims = nil, nil
				return r
			}
			return f
		}
	}, "while its earlier victims are leaving", true},
	{"reclaim stops at the guaranteed quota", "a tenant reclaims more than its quota", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok && t.Tenant.GuaranteeGPUs > 0 {
				t.Tenant.GuaranteeGPUs *= 3
				return t
			}
			return f
		}
	}, "already has its guaranteed quota", true},
	{"a victim search is skipped only if it would fail", "host changes do not invalidate the cache", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			clear(e.passTriggers.HostGenerations)
			return f
		}
	}, "asks nobody, though", true},
}

// checkSkippedSearches checks that a search which the cache of failures skips would indeed find no victims.
func checkSkippedSearches(e *Engine) error {
	for _, t := range e.Tasks() {
		if !t.InQueue {
			continue
		}
		if x := e.preemption.NewPreemptor(t); x != nil && x.SearchWouldFail() {
			if room, _ := x.ChooseVictims(); slices.ContainsFunc(room.Victims, func(r recall.Victim) bool { return r.Action != state.AlreadyLeaving }) {
				return fmt.Errorf("task %d asks nobody, though %v may be asked", t.ID, filter.TasksOf(room.Victims))
			}
		}
	}
	return nil
}

// withdrawn lets a task be suspended for another, which is cancelled before that is done.
func withdrawn(p mutator) (Phase, error) {
	m := newHarness(1, testConfig(), p)
	m.ledger = NewHistoryChecker(testConfig())
	m.setUp(work.Pool{Elastic: work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Interactive: work.IdlePark}}}, 1, 1, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
	id := m.submit(work.Spec{Tenant: "a", Class: work.Interactive, Request: work.Request{GPUs: 1}}, time.Hour)
	o := m.e.env.Tasks[id].CurrentLease.Owner(0)
	m.now = m.now.Add(time.Minute)
	m.take(m.e.Step(m.now, Usage{[]UsageSample{{Owner: o, Period: time.Minute, Compute: 0, MemMiB: 9000}}}))
	out := m.e.Step(m.now, Submit{work.Spec{Tenant: "b", Pool: "p", Command: []string{"x"}, Request: work.Request{GPUs: 1}, CheckpointInterval: time.Hour}})
	waits := out.Task
	m.take(out)
	m.take(m.e.Step(m.now, Cancel{Task: waits, By: "ann"}))
	m.take(m.e.Step(m.now, SuspendDone{Owner: o}))
	return m.e.env.Tasks[id].CurrentLease.Parts[0].Phase, m.err
}

// TestCancelledPreemptorSparesVictim checks that a victim keeps running if its preemptor is cancelled.
func TestCancelledPreemptorSparesVictim(t *testing.T) {
	if phase, err := withdrawn(nil); phase != PhaseResuming || err != nil {
		t.Errorf("victim phase = %s, error %v; want resuming", phase, err)
	}
	forgets := after(func(e *Engine, f Suspending) { e.env.Tasks[f.Owner.Task].CurrentLease.Preemptor = 0 })
	if _, err := withdrawn(forgets); err == nil || !strings.Contains(err.Error(), "stays suspended for task") {
		t.Errorf("the mutation was not detected: %v", err)
	}
}
