package engine

import (
	"cmp"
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
	l.setUp(work.Pool{}, 1, gpus, work.Tenant{Name: "s0"}, work.Tenant{Name: "s1"}, work.Tenant{Name: "s2"}, work.Tenant{Name: "new"})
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

// TestNewcomerIsNext checks that a newcomer who is first in the queue starts by the time that the tasks which it found
// have ended.
func TestNewcomerIsNext(t *testing.T) {
	t.Parallel()
	const labs = 300
	notFirst, behindReservation, backfilled := 0, 0, 0
	for seed := range uint64(labs) {
		gpus := []int{2, 4, 8}[seed%3]
		l, runs := newSweepLab(seed, gpus), time.Duration(0)
		for i := range 1 + l.rng.IntN(3) {
			runs = pickOf(l.rng, time.Hour, 6*time.Hour, 24*time.Hour)
			r := work.Request{GPUs: pickOf(l.rng, 1, 1, 2), CPUMilli: pickOf[int64](l.rng, 0, 1000)}
			l.sweep(work.Spec{Tenant: fmt.Sprint("s", i), Request: r, MaxRuntime: pickOf(l.rng, 0, runs*3/2, 3*runs)}, 8*gpus, runs)
		}
		l.pass(l.now.Add(l.between(0, 3, runs)))
		due := l.now
		for _, end := range l.ends { // map order is irrelevant: it takes the maximum
			due = max(due, end)
		}
		id := l.submit(work.Spec{Tenant: "new", Request: work.Request{GPUs: 1 + l.rng.IntN(gpus)}}, time.Hour)
		if x, _ := l.e.Explain(id); x.Ahead > 0 {
			notFirst++
			continue
		}
		// An earlier reservation can stand if its tenant holds less than it asks for. The newcomer is told, and is next after it.
		if r := l.e.pools.all[0].backfillReservation(); r != nil && r.Task != id && l.started[id] == 0 {
			if owner := l.e.tasks[r.Task]; owner.pool.shares.HeldBy(owner.Tenant()) < 1000*owner.Spec.Request.GPUs && !l.e.pools.goesBeforeSweep(l.e.tasks[id], owner) {
				behindReservation++
				if x, _ := l.e.Explain(id); !strings.Contains(x.Overtaking, "another task has") {
					t.Errorf("seed %d: it is told %q", seed, x.Overtaking)
				}
				due = max(due, l.awaitStart(owner.ID).Add(l.runs[owner.ID]))
				for _, end := range l.ends { // map order is irrelevant: it takes the maximum
					due = max(due, end)
				}
			}
		}
		promised := due // As in Slurm, a backfilled task may stay until the reserved time.
		l.e.Follow(func(f Fact) {
			if p, ok := f.(Placed); ok && p.Backfill.For == id {
				promised = max(promised, p.Backfill.Until)
			}
		})
		switch at := l.awaitStart(id); {
		case l.err != nil || at > promised.Add(time.Minute):
			t.Errorf("seed %d: it started %s after the tasks that it found had ended: %v", seed, at.Sub(due), l.err)
		case at > due.Add(time.Minute):
			backfilled++
		}
	}
	t.Logf("of %d newcomers, %d were not first, %d found an earlier reservation, and %d waited for a backfilled task",
		labs, notFirst, behindReservation, backfilled)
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
