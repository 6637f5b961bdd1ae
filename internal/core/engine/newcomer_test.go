package engine

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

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

// lastEnd is when all running tasks but the notebook will have ended.
func (l sweepLab) lastEnd(notebook work.TaskID) work.Time {
	last := l.now
	for owner, end := range l.ends { // map order is irrelevant: it takes the maximum
		if owner.Task != notebook {
			last = max(last, end)
		}
	}
	return last
}

// newcomerDraw is a lab in which a newcomer has just submitted a task.
type newcomerDraw struct {
	sweepLab
	gpus, wants  int // the GPUs that no notebook has, and those that the newcomer needs
	id, notebook work.TaskID
	due          work.Time // when the tasks that it found have ended
}

// drawNewcomer fills a server with sweeps. If withNotebook is set, the newcomer has had one open since before them.
func drawNewcomer(seed uint64, withNotebook bool) newcomerDraw {
	d := newcomerDraw{gpus: []int{2, 4, 8}[seed%3]}
	if withNotebook {
		d.gpus = max(d.gpus, 4)
	}
	d.sweepLab = newSweepLab(seed, d.gpus)
	if withNotebook {
		request := work.Request{Milli: 143}
		if d.gpus == 8 {
			request = pickOf(d.rng, request, work.Request{GPUs: 1})
		}
		d.notebook = d.submit(work.Spec{Tenant: "new", Class: work.Interactive, Request: request}, 9999*time.Hour)
		d.gpus--
	}
	var runs time.Duration
	for i := range 1 + d.rng.IntN(3) {
		runs = pickOf(d.rng, time.Hour, 6*time.Hour, 24*time.Hour)
		r := work.Request{GPUs: pickOf(d.rng, 1, 1, 2), CPUMilli: pickOf[int64](d.rng, 0, 1000)}
		d.sweep(work.Spec{Tenant: fmt.Sprint("s", i), Request: r, MaxRuntime: pickOf(d.rng, 0, runs*3/2, 3*runs)}, 8*d.gpus, runs)
	}
	d.pass(d.now.Add(d.between(0, 3, runs)))
	d.due, d.wants = d.lastEnd(d.notebook), 1+d.rng.IntN(d.gpus)
	d.id = d.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: d.wants}}, time.Hour)
	return d
}

// TestNewcomerIsNext checks that a newcomer who is first in the queue starts by the time that the tasks which it found
// have ended, and before a wider job that comes later.
func TestNewcomerIsNext(t *testing.T) {
	t.Parallel()
	const labs = 300 // of each kind
	for _, kind := range []struct{ notebook, widerJob bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		counts := map[string]int{}
		for seed := range uint64(labs) {
			outcome, err := drawNewcomer(*firstLab+seed, kind.notebook).follow(kind.widerJob)
			if counts[outcome]++; err != nil {
				t.Errorf("%+v, seed %d: %v", kind, *firstLab+seed, err)
			}
		}
		t.Logf("%+v: %v", kind, counts)
	}
}

// In this lab, other GPUs are free before the one that is reserved for the newcomer, and the wider job outranks it.
func TestReservationStaysAheadOnOtherGPUs(t *testing.T) {
	if outcome, err := drawNewcomer(5167, true).follow(true); outcome != "next" || err != nil {
		t.Errorf("%s: %v", outcome, err)
	}
}

var firstLab = flag.Uint64("first-lab", 0, "the seed of the first drawn lab")

// follow runs the lab until the newcomer starts, and names the outcome.
func (d newcomerDraw) follow(widerJob bool) (outcome string, err error) {
	var wider work.TaskID
	if x, _ := d.e.Explain(d.id); x.Ahead > 0 {
		return "not first", nil
	}
	if widerJob && d.wants < d.gpus {
		request := work.Request{GPUs: d.wants + 1 + d.rng.IntN(d.gpus-d.wants)}
		wider = d.submit(work.Spec{Tenant: "late", Request: request, MaxRuntime: pickOf(d.rng, 0, 72*time.Hour)}, 48*time.Hour)
	}
	if x, _ := d.e.Explain(d.id); x.Ahead > 0 && d.e.tasks[d.id].Reservation() == nil {
		return "not first after the wider job came", nil
	}

	// An earlier reservation can stand if its tenant holds little. The newcomer is told, and is next after it.
	outcome = "next"
	r := d.e.pools.all[0].backfillReservation()
	if r != nil && r.Task < d.id && d.started[d.id] == 0 && !d.e.pools.takesOverFromSweep(d.e.tasks[d.id], d.e.tasks[r.Task]) {
		outcome = "behind an earlier reservation"
		if x, _ := d.e.Explain(d.id); !strings.Contains(x.Overtaking, "another task has") || x.Behind.Tasks == 0 {
			return outcome, fmt.Errorf("it is told %q and %+v", x.Overtaking, x.Behind)
		}
		d.due = max(d.due, d.awaitStart(r.Task).Add(d.runs[r.Task]), d.lastEnd(d.notebook))
	}
	promised := d.due // As in Slurm, a backfilled task may stay until the reserved time.
	d.e.Follow(func(f Fact) {
		if p, ok := f.(Placed); ok && p.Backfill.For == d.id {
			promised = max(promised, p.Backfill.Until)
		}
	})
	switch at := d.awaitStart(d.id); {
	case d.err != nil:
		return outcome, d.err
	case at > promised.Add(time.Minute):
		return outcome, fmt.Errorf("it started %s after the tasks that it found had ended", at.Sub(d.due))
	case d.started[wider] != 0 && d.started[wider] < at:
		return outcome, errors.New("the later, wider job started first")
	case at > d.due.Add(time.Minute):
		return "waited for a backfilled task", nil
	}
	return outcome, nil
}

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

func TestGPUsDoNotIdleForNewcomerBehindEndlessTask(t *testing.T) {
	for _, s := range []work.Spec{{Class: work.Interactive}, {MaxRuntime: 900 * time.Hour}, {Tenant: "c"}} {
		l := newFloorLab(t, 2, work.Floor{}, work.Tenant{Name: "c"})
		l.job(1, s)
		run, next := l.job(1, work.Spec{}), l.job(1, work.Spec{})
		newcomer := l.job(2, work.Spec{Tenant: "b"})
		l.step(Cancel{Task: run.ID})
		l.expect(work.StateRunning, next)
		x, _ := l.e.Explain(newcomer.ID)
		l.says(x.Overtaking, "later tasks may pass it")
	}
}

func TestRunningSweepDoesNotReserveEarly(t *testing.T) {
	for queued, want := range map[int]bool{1: true, 2: true, 3: false} { // Its fair share is 4 GPUs.
		l := newFloorLab(t, 8, work.Floor{})
		l.job(1, work.Spec{Tenant: "b"})
		for range 7 {
			l.job(1, work.Spec{MaxRuntime: 8 * time.Hour})
		}
		first := l.job(2, work.Spec{Tenant: "b"})
		for range queued - 1 {
			l.job(2, work.Spec{Tenant: "b"})
		}
		if got := l.e.pools.reservesEarly(first); got != want {
			t.Errorf("with %d tasks queued, it reserves early: %v", queued, got)
		}
	}
}

func TestOnlyAStarvingGangKeepsItsReservation(t *testing.T) {
	for _, members := range []int{1, 2} {
		l := newFloorLab(t, 4, work.Floor{})
		l.job(3, work.Spec{MaxRuntime: 100 * time.Hour})
		owner := l.job(2/members, work.Spec{Request: work.Request{Members: members}})
		l.job(2/members, work.Spec{Request: work.Request{Members: members}})
		l.pass(l.now.Add(starvingAfter + time.Hour))
		if owner.Reservation() == nil {
			t.Fatalf("a task of %d members has no reservation", members)
		}
		if waits := l.job(1, work.Spec{Tenant: "b"}).IsQueued(); waits != (members > 1) {
			t.Errorf("behind a task of %d members, a newcomer waits: %v", members, waits)
		}
	}
}

func TestOnlyThePodsOfJobsAreASweep(t *testing.T) {
	for name, want := range map[string]bool{"Job/x": true, "PyTorchJob/x": true, "Deployment/x": false, "StatefulSet/x": false, "Pod/x": false} {
		l := newFloorLab(t, 2, work.Floor{})
		for i := range 3 {
			l.job(1, work.Spec{Name: name, AdoptedWorkload: fmt.Sprint(name, i)})
		}
		if got := l.job(2, work.Spec{Tenant: "b"}).Reservation() != nil; got != want {
			t.Errorf("GPUs are reserved behind the pods of %s: %v, want %v", name, got, want)
		}
	}
}
