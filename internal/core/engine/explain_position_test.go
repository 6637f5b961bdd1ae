package engine

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestColleaguesAreNotBehindAWholeSweep(t *testing.T) {
	l := newSweepLab(1, 8)
	for _, tenant := range []string{"s1", "s2"} {
		l.submit(work.Spec{Tenant: tenant, Request: work.Request{GPUs: 4}}, 6*time.Hour)
	}
	l.pass(l.now.Add(6*time.Hour + time.Minute))
	l.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: 5}}, 100*time.Hour)
	l.sweep(work.Spec{Tenant: "s0", Request: work.Request{GPUs: 1}}, 34, 6*time.Hour)
	l.pass(l.now.Add(5 * time.Minute))
	a := l.submit(work.Spec{Tenant: "s1", Request: work.Request{GPUs: 1}}, time.Hour)
	b := l.submit(work.Spec{Tenant: "s2", Request: work.Request{GPUs: 1}}, time.Hour)
	positions, last := l.e.Positions("p"), l.e.LastTask()-2
	if positions[a] != 1 || positions[b] != 2 {
		t.Errorf("the colleagues are at positions %d and %d", positions[a], positions[b])
	}
	if x, _ := l.e.Explain(last); x.Ahead != positions[last]-1 || x.Behind.Tenant != "s0" {
		t.Errorf("the sweep's last task is at position %d, with %d ahead and behind %+v", positions[last], x.Ahead, x.Behind)
	}
	l.awaitStart(b)
	if passed := len(l.started) - 8; passed > 0 { // Three jobs, three runs and the colleagues have started.
		t.Errorf("%d runs of the sweep started before them", passed)
	}
}

// TestPositionsAreTheOrderOfStarts frees a server for sweeps that are already queued.
func TestPositionsAreTheOrderOfStarts(t *testing.T) {
	for seed := range uint64(30) {
		l := newSweepLab(seed, 8)
		l.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: 8}}, time.Hour)
		l.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: 1}, Hold: true}, time.Hour) // The fair shares stay as they are.
		for i := range 3 {
			l.sweep(work.Spec{Tenant: fmt.Sprint("s", i), Request: work.Request{GPUs: 1}}, 5+l.rng.IntN(20), 9*time.Hour)
			l.pass(l.now.Add(l.between(0, 10, time.Minute)))
		}
		positions := l.e.Positions("p")
		l.pass(l.now.Add(time.Hour))
		for id, position := range positions { // map order is irrelevant: each is checked alone
			if started := l.started[id] != 0; started != (position <= 8) {
				t.Errorf("seed %d: task %d was at position %d; started: %v", seed, id, position, started)
			}
		}
	}
}

func TestBoundIsNoEstimate(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.job(1, work.Spec{MaxRuntime: 8 * time.Hour})
	l.job(1, work.Spec{})
	for _, s := range []StartEstimate{l.e.NextGPU("p", "b").Start, l.e.estimateOf(l.job(1, work.Spec{Tenant: "b"}))} {
		if wait := s.AtLatest.Sub(l.now); !s.RestsOnLimit || wait < 8*time.Hour || wait > 8*time.Hour+2*time.Minute {
			t.Errorf("behind a time limit of 8h, the start is %+v", s)
		}
	}

	l = newFloorLab(t, 2, work.Floor{})
	l.job(1, work.Spec{Estimate: time.Hour, MaxRuntime: 8 * time.Hour})
	l.job(1, work.Spec{})
	if s := l.e.estimateOf(l.job(1, work.Spec{Tenant: "b"})); s.RestsOnLimit || !s.MaybeSooner || s.Likely > l.now.Add(2*time.Hour) {
		t.Errorf("behind an estimate of 1h, the start is %+v", s)
	}
}

func TestQuotaLimitHidesTheBoundOnlyIfItCanBeReached(t *testing.T) {
	for limit, hasBound := range map[float64]bool{1: false, 2: true} {
		l := newFloorLab(t, 2, work.Floor{}, work.Tenant{Name: "limited", LimitGPUs: limit})
		l.job(2, work.Spec{MaxRuntime: 8 * time.Hour})
		for range 3 {
			l.job(1, work.Spec{Tenant: "limited", MaxRuntime: time.Hour})
		}
		if s := l.e.NextGPU("p", "limited").Start; (s.AtLatest != 0) != hasBound {
			t.Errorf("with a limit of %g, the start behind its own tasks is %+v", limit, s)
		}
	}
}

func (e *Engine) estimateOf(t *Task) StartEstimate { return e.EstimateStarts("p")[t.ID] }

// shownStart is what a task was told when it was submitted.
type shownStart struct {
	Explanation
	factsBefore int
	positions   map[work.TaskID]int
}

// TestLatestStartIsKept checks in drawn labs that a start shown as "at the latest" is missed only through a cause that
// was named with it.
func TestLatestStartIsKept(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	counts, errorsH := map[string]int{}, []float64{}
	for seed := range uint64(180) {
		l, shown, starts := drawShownStarts(*firstLab+seed, seed >= 120 /* withLimits */)
		for id, s := range shown { // map order is irrelevant: each is checked alone
			outcome := "unknown"
			switch at := l.started[id]; {
			case s.Start.AtLatest != 0 && at <= s.Start.AtLatest:
				outcome = "bound kept"
			case s.Start.AtLatest != 0 && s.wasPassed(id, starts) && strings.Contains(s.BoundCaveat, "the order of the queue changes"):
				outcome = "bound missed: the order changed"
			case s.Start.AtLatest != 0:
				t.Errorf("seed %d: task %d started %s after its bound, and was told %q", *firstLab+seed, id, at.Sub(s.Start.AtLatest), s.BoundCaveat)
			case s.Start.Likely != 0 && !s.Start.RestsOnLimit:
				outcome, errorsH = "estimate", append(errorsH, math.Abs(at.Sub(s.Start.Likely).Hours()))
			}
			counts[outcome]++
		}
	}
	slices.Sort(errorsH)
	if counts["bound kept"] == 0 || len(errorsH) == 0 {
		t.Fatalf("the labs show too little: %v", counts)
	}
	t.Logf("%v; median error of the estimates: %.1f h", counts, errorsH[len(errorsH)/2])
}

// wasPassed reports whether, before id started, any task got GPUs or a reservation out of the order that was shown.
func (s shownStart) wasPassed(id work.TaskID, facts []Fact) bool {
	next := 1
	for _, f := range facts[s.factsBefore:] {
		if s.positions[TaskOf(f)] != next {
			return true
		}
		if _, started := f.(Placed); started {
			if next++; TaskOf(f) == id {
				break
			}
		}
	}
	return false
}

// drawShownStarts runs a lab in which four members submit single jobs and small sweeps, most with a generous time limit.
func drawShownStarts(seed uint64, withLimits bool) (l sweepLab, shown map[work.TaskID]shownStart, starts []Fact) {
	gpus := []int{2, 4, 8}[seed%3]
	l, shown = newSweepLab(seed, gpus), map[work.TaskID]shownStart{}
	if withLimits {
		l.step(SetTenant{Tenant: work.Tenant{Name: "s0", LimitGPUs: float64(gpus)}})
		l.step(SetTenant{Tenant: work.Tenant{Name: "s1", MaxRunning: gpus / 2}})
	}
	l.e.Follow(func(f Fact) {
		_, placed := f.(Placed)
		if r, ok := f.(ReservationSet); placed || ok && len(r.Parts) > 0 {
			starts = append(starts, f)
		}
	})
	for range 20 {
		runs := pickOf(l.rng, 10*time.Minute, time.Hour, 6*time.Hour)
		s := work.Spec{
			Tenant:     pickOf(l.rng, "s0", "s1", "s2", "new"),
			Name:       fmt.Sprint(runs, l.rng.IntN(2)),
			Request:    pickOf(l.rng, work.Request{GPUs: 1}, work.Request{GPUs: 1}, work.Request{GPUs: 2}, work.Request{GPUs: gpus}, work.Request{Milli: 143}),
			MaxRuntime: pickOf(l.rng, 0, runs*3/2, runs*3/2, 3*runs, 24*time.Hour),
		}
		for range pickOf(l.rng, 1, 1, 1, gpus) {
			if id := l.submit(s, l.between(0.6, 1.4, runs)); l.e.env.Tasks[id].IsQueued() {
				x, _ := l.e.Explain(id)
				shown[id] = shownStart{x, len(starts), l.e.Positions("p")}
			}
		}
		l.pass(l.now.Add(l.between(0, 6, time.Hour)))
	}
	l.pass(l.now.Add(30 * 24 * time.Hour))
	return l, shown, starts
}

func TestShortJobBackfillsWhileWideJobAwaitsModels(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{GPUs: 1, Needed: 1, InUse: true})
	l.worker()
	wide := l.job(4, work.Spec{})
	for range 3 { // The pause that the wide job waits for moves along with the requests.
		l.pass(l.now.Add(4 * time.Minute))
		short := l.job(1, work.Spec{Tenant: "b", MaxRuntime: time.Minute})
		l.expect(work.StateRunning, short)
	}
	l.expect(work.Queued, wide, l.job(1, work.Spec{Tenant: "b", MaxRuntime: time.Hour}), l.job(1, work.Spec{Tenant: "b", Priority: work.High}))
	l.pass(l.now.Add(2 * time.Minute))
	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}}})
	l.expect(work.Queued, l.job(1, work.Spec{Tenant: "b", MaxRuntime: time.Minute}))
}

func TestWrongPredictionBackfillsOnlyOnce(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.job(1, work.Spec{MaxRuntime: 50 * time.Minute})
	wide := l.job(2, work.Spec{})
	long := l.job(1, work.Spec{Tenant: "b", Estimate: 5 * time.Minute})
	l.expect(work.StateRunning, long)
	l.pass(l.now.Add(2 * time.Hour))
	l.expect(work.StateRunning, wide)
	if _, last := l.e.backfill.Terms(long, filter.Window{First: wide, Predicted: l.now.Add(time.Hour)}); last != 0 {
		t.Errorf("after it has overstayed one reservation, it may backfill the next for %s", last.Sub(l.now))
	}
}

func TestReservationIsShownFirst(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{})
	running := l.job(1, work.Spec{Tenant: "b", MaxRuntime: 2 * time.Hour})
	l.job(2, work.Spec{Tenant: "b", MaxRuntime: 8 * time.Hour})
	l.pass(l.now.Add(90 * time.Minute))
	reserved := l.job(2, work.Spec{Tenant: "b"})
	wide := l.job(3, work.Spec{})
	first, _ := l.e.Explain(reserved.ID)
	second, _ := l.e.Explain(wide.ID)
	if positions := l.e.Positions("p"); positions[reserved.ID] != 1 || positions[wide.ID] != 2 || first.Behind != (explain.Behind{}) {
		t.Errorf("the positions are %v, and the task with the reservation is behind %+v", positions, first.Behind)
	}
	l.says(second.Behind.Why, "are reserved")
	l.step(Cancel{Task: running.ID})
	l.expect(work.StateRunning, reserved)
}

func TestBehindCountsOnlyTheTasksOfItsReason(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	normal := work.Spec{Priority: work.Normal}
	l.job(1, normal)
	urgent := l.job(1, normal)
	l.job(1, normal)
	l.job(1, normal)
	l.step(ChangeSpec{Task: urgent.ID, Priority: new(work.High), Operator: true})
	if x, _ := l.e.Explain(l.job(1, normal).ID); x.Ahead != 3 || x.Behind.Tasks != 2 || !strings.Contains(x.Behind.Why, "queued earlier") {
		t.Errorf("%d tasks are ahead, and it is behind %+v", x.Ahead, x.Behind)
	}
}

// A reservation behind a task of unknown length has no time, but its task can have an estimate from other GPUs.
func TestReasonDoesNotDenyTheEstimate(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{})
	l.job(2, work.Spec{})
	l.job(2, work.Spec{Estimate: 100 * time.Hour})
	l.pass(l.now.Add(time.Minute))
	x, _ := l.e.Explain(l.job(2, work.Spec{Tenant: "b"}).ID)
	if x.Start.Likely == 0 || !strings.HasSuffix(x.Reason.Msg, "as they become free") {
		t.Errorf("its start is %+v, and its reason %q", x.Start, x.Reason.Msg)
	}
}
