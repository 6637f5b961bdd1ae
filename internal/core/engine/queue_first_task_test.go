package engine

import (
	"cmp"
	"flag"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// sweepLab is one server whose GPUs are held by sweeps.
type sweepLab struct{ *harness }

func newSweepLab(seed uint64, gpus int) sweepLab {
	cfg := testConfig()
	cfg.KeepEnded = 1000
	l := sweepLab{newHarness(seed, cfg, nil)}
	l.setUp(work.Pool{}, 1, gpus, work.Tenant{Name: "s0"}, work.Tenant{Name: "s1"}, work.Tenant{Name: "s2"}, work.Tenant{Name: "new"}, work.Tenant{Name: "late"})
	return l
}

func (l sweepLab) between(low, high float64, d time.Duration) time.Duration {
	return time.Duration((low + (high-low)*l.rng.Float64()) * float64(d))
}

func (l sweepLab) sweep(s work.Spec, tasks int, runs time.Duration) {
	for range tasks {
		l.submit(s, l.between(0.6, 1.4, runs))
	}
}

// awaitStart returns when a task starts, or the time after a month.
func (l sweepLab) awaitStart(id work.TaskID) work.Time {
	for end := l.now.Add(30 * 24 * time.Hour); l.started[id] == 0 && l.now < end && l.err == nil; {
		l.pass(l.now.Add(time.Hour))
	}
	return cmp.Or(l.started[id], l.now)
}

var firstLab = flag.Uint64("first-lab", 0, "the seed of the first drawn lab")

func TestNewcomerBesideOneSweep(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		wants, gpus  int
		runs, atMost time.Duration
	}{{2, 4, 6 * time.Hour, 3 * time.Hour}, {8, 8, 6 * time.Hour, 7 * time.Hour}, {4, 4, 24 * time.Hour, 26 * time.Hour}} {
		var waits []time.Duration
		for seed := range uint64(9) {
			l := newSweepLab(seed, c.gpus)
			l.sweep(work.Spec{Tenant: "s0", Request: work.Request{GPUs: 1}}, 25*c.gpus, c.runs)
			l.pass(l.now.Add(l.between(1, 4, c.runs)))
			began := l.now
			waits = append(waits, l.awaitStart(l.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: c.wants}}, time.Hour)).Sub(began))
		}
		slices.Sort(waits)
		t.Logf("%d of %d GPUs, runs of %s: median wait %.1f h, longest %.1f h", c.wants, c.gpus, c.runs, waits[4].Hours(), waits[8].Hours())
		if waits[4] > c.atMost {
			t.Errorf("want a median of at most %s", c.atMost)
		}
	}
}

func TestNoGPUsAreKeptBehindEndlessTask(t *testing.T) {
	const week = 7 * 24 * time.Hour
	for _, c := range []struct {
		inTheWay work.Spec
		hasRun   time.Duration
		isKept   bool
	}{
		{work.Spec{Class: work.Interactive}, 0, false},
		{work.Spec{Class: work.Inference, MaxRuntime: week + time.Hour}, 0, false},
		{work.Spec{Class: work.Interactive, MaxRuntime: week - time.Hour}, 0, true},
		{work.Spec{}, 48*time.Hour - time.Minute, true},
		{work.Spec{}, 48 * time.Hour, false},
		{work.Spec{MaxRuntime: 900 * time.Hour}, 48 * time.Hour, false},
		{work.Spec{MaxRuntime: week}, 48 * time.Hour, true},
		{work.Spec{Name: "PyTorchJob/x", AdoptedWorkload: "x"}, 0, true},
		{work.Spec{Name: "StatefulSet/x", AdoptedWorkload: "x"}, 0, false},
		{work.Spec{Name: "Deployment/x", AdoptedWorkload: "x"}, 0, false},
		{work.Spec{Name: "RayCluster/x", AdoptedWorkload: "x"}, 0, false},
		{work.Spec{Name: "Pod/jupyter-x", AdoptedWorkload: "x"}, 0, false},
		{work.Spec{Name: "Workflow/x", AdoptedWorkload: "x"}, 0, true},
		{work.Spec{Name: "JobServer/x", AdoptedWorkload: "x", BatchPods: new(false)}, 0, false},
		{work.Spec{Name: "Pod/x", AdoptedWorkload: "x", BatchPods: new(true)}, 0, true},
		{work.Spec{Name: "Pod/x", AdoptedWorkload: "x", BatchPods: new(true)}, 48 * time.Hour, false},
		{work.Spec{Name: "Pod/x", AdoptedWorkload: "x", BatchPods: new(true), Class: work.Inference}, 0, false},
	} {
		l := newFloorLab(t, 2, work.Floor{})
		l.job(1, c.inTheWay)
		wide, next := l.job(2, work.Spec{Tenant: "b"}), l.job(1, work.Spec{})
		l.pass(l.now.Add(c.hasRun + time.Second))
		x, _ := l.e.Explain(wide.ID)
		if next.IsQueued() != c.isKept || strings.Contains(x.Overtaking, "nothing is kept behind") == c.isKept {
			t.Errorf("%+v: the next task is %s, and the first is told %q", c, next.State, x.Overtaking)
		}
	}
}

func TestWideJobStartsBehindBatchPods(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"Job", "Workflow", "Pod"} {
		for seed := range uint64(3) {
			m := newHarness(seed, testConfig(), nil)
			m.setUp(work.Pool{OnKubernetes: true}, 1, 8, work.Tenant{Name: "big"}, work.Tenant{Name: "s"})
			keepBusy := func(d time.Duration) {
				for end := m.now.Add(d); m.now < end; m.pass(m.now.Add(5 * time.Minute)) {
					for m.e.pools.All[0].Waiting < 6 && m.err == nil {
						s := work.Spec{Tenant: "s", Name: kind + "/x", AdoptedWorkload: "x", BatchPods: new(true), Request: work.Request{GPUs: 1}}
						s.NoPreempt = kind != "Job"
						m.submit(s, time.Duration(30+m.rng.IntN(60))*time.Minute)
					}
				}
			}
			keepBusy(500 * time.Minute)
			began := m.now
			wide := m.submit(work.Spec{Tenant: "big", Name: "Job/wide", AdoptedWorkload: "w", Request: work.Request{GPUs: 4}}, time.Hour)
			keepBusy(2 * time.Hour)
			if m.started[wide] == 0 || m.err != nil {
				t.Fatalf("seed %d: the wide Job has not started two hours behind pods of kind %s: %v", seed, kind, m.err)
			}
			t.Logf("seed %d, behind kind %s: %s", seed, kind, m.started[wide].Sub(began))
		}
	}
}

func TestNoGPUsAreKeptBehindTheCPUsOfAServer(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.job(0, work.Spec{Class: work.Inference, Request: work.Request{CPUMilli: 40000}})
	l.expect(work.Queued, l.job(2, work.Spec{Tenant: "b", Request: work.Request{CPUMilli: 32000}}))
	l.expect(work.StateRunning, l.job(1, work.Spec{}))
}

func TestReservationLeavesTheCPUsThatItWillInherit(t *testing.T) {
	l, half := newFloorLab(t, 1, work.Floor{}), work.Spec{Request: work.Request{CPUMilli: 32000}}
	running, first := l.job(1, half), l.job(1, half)
	l.expect(work.StateRunning, l.job(0, half))
	l.step(Cancel{Task: running.ID})
	l.expect(work.StateRunning, first)
}

func TestArrivalGoesAheadOnlyWhileNoGPUWaits(t *testing.T) {
	for _, busy := range []int{3, 4} {
		l := newFloorLab(t, 4, work.Floor{})
		l.job(busy, work.Spec{})
		wide := l.job(4, work.Spec{})
		l.pass(l.now.Add(time.Minute))
		arrival := l.job(1, work.Spec{Tenant: "b"})
		if want := map[int]*Task{3: wide, 4: arrival}[busy]; l.e.First("p") != want || !arrival.IsQueued() {
			t.Errorf("with %d of 4 GPUs busy, task %d is first, and the arrival is %s", busy, l.e.First("p").ID, arrival.State)
		}
	}
}

func TestDisplacedTaskKeepsItsTurn(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{}, work.Tenant{Name: "c"})
	running := l.job(3, work.Spec{})
	displaced, later, urgent := l.job(4, work.Spec{}), l.job(1, work.Spec{Tenant: "b"}), l.job(2, work.Spec{Tenant: "c"})
	l.step(ChangeSpec{Task: urgent.ID, Priority: new(work.High), Operator: true})
	if p := l.e.Positions("p"); p[urgent.ID] != 1 || p[displaced.ID] != 2 {
		t.Errorf("the positions are %v", p)
	}
	l.pass(l.now.Add(time.Minute))
	l.step(Cancel{Task: running.ID})
	l.expect(work.StateRunning, urgent)
	l.expect(work.Queued, later)
	l.step(Cancel{Task: urgent.ID})
	l.expect(work.StateRunning, displaced)
}

func TestEachKindOfGPUHasAReservation(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	t4s := gpu.HostInfo{Name: "t4", GPUs: []gpu.GPUInfo{{ID: "t0", Model: "T4"}, {ID: "t1", Model: "T4"}}}
	l.step(Inventory{Site: "other", Hosts: []gpu.HostInfo{t4s}})
	onH100, onT4 := work.Spec{Request: work.Request{Models: []string{"H100-80GB"}}}, work.Spec{Request: work.Request{Models: []string{"T4"}}}
	l.job(1, onH100)
	running := l.job(1, onT4)
	first, wide, later := l.job(1, onH100), l.job(2, onT4), l.job(1, onT4)
	l.expect(work.Queued, first, wide, later)
	l.step(Cancel{Task: running.ID})
	l.expect(work.StateRunning, wide)
}

// Without a charge, a tenant could drain the pool for a task that never runs, and be first again with the next.
func TestKeptGPUsCountAsUsage(t *testing.T) {
	l := newFloorLab(t, 8, work.Floor{}, work.Tenant{Name: "c"})
	l.job(1, work.Spec{})
	drains := l.job(8, work.Spec{Tenant: "b"})
	l.pass(l.now.Add(3 * time.Hour))
	l.step(Hold{Task: drains.ID, On: true})
	l.job(7, work.Spec{Tenant: "c"})
	next := l.job(8, work.Spec{})
	l.pass(l.now.Add(time.Minute))
	l.step(Hold{Task: drains.ID})
	if first := l.e.First("p"); first != next {
		t.Errorf("task %d is first, want task %d", first.ID, next.ID)
	}
}

func TestTaskForOneGPUPreventsNoExtension(t *testing.T) {
	for wanted, isRefused := range map[int]bool{1: false, 2: true} {
		l := newFloorLab(t, 2, work.Floor{})
		running := l.job(2, work.Spec{MaxRuntime: time.Hour})
		l.job(wanted, work.Spec{Tenant: "b"})
		if err := l.e.Step(l.now, ChangeSpec{Task: running.ID, MaxRuntime: new(2 * time.Hour)}).Err; (err != nil) != isRefused {
			t.Errorf("with a task for %d GPUs queued: %v", wanted, err)
		}
	}
}
