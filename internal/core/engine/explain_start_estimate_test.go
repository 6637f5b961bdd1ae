package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/work"
)

// checkShortcuts compares the searches that skip work with the plain ones. The random histories call it.
func checkShortcuts(e *Engine, t *Task) error {
	if !t.IsQueued() {
		return nil
	}
	pl, ex := e.placer, e.explainer
	if q := pl.Query(t); pl.Find(t, q) == nil && pl.FindAllowed(t, q) != nil {
		return fmt.Errorf("find overlooks a place for task %d", t.ID)
	}
	closed := slices.DeleteFunc(slices.Clone(pl.Bookings.All()), func(b *calendar.Entry) bool { return pl.MayUseBooked(t, b) })
	if got := slices.Collect(pl.ClosedBookings(t)); !slices.Equal(got, closed) {
		return fmt.Errorf("%d bookings are closed to task %d, want %d", len(got), t.ID, len(closed))
	}
	helpful := slices.DeleteFunc(ex.LimitsToTry(t), func(limit time.Duration) bool { return !ex.WouldStartWithLimit(t, limit) })
	if got, want := ex.LongestLimitToStart(t), cmp.Or(helpful...); got != want {
		return fmt.Errorf("the longest limit with which task %d starts is %s, want %s", t.ID, got, want)
	}
	return nil
}

func TestShortcutsBesideManyBookings(t *testing.T) {
	advised := 0
	for seed := range uint64(30) {
		w, _ := busyCluster(t, 16, 0, 0)
		rng := rand.New(rand.NewPCG(seed, 2))
		w.step(Cancel{Task: w.running[0].Task, By: "test"})
		w.step(Cancel{Task: w.running[1].Task, By: "test"})
		for i := range 40 { // Some are refused.
			w.step(Book{Tenant: fmt.Sprint("t", i), Pool: "p", GPUs: 1 + rng.IntN(6), From: w.now.Add(time.Duration(1+rng.IntN(60)) * time.Hour), Duration: time.Hour})
		}
		for range 20 {
			ev := w.submission(work.Request{GPUs: 1 << rng.IntN(4)})
			ev.Spec.Tenant, ev.Spec.MaxRuntime = fmt.Sprint("t", rng.IntN(50)), time.Duration(1+rng.IntN(60))*time.Hour
			w.step(ev)
		}
		for _, task := range w.e.Tasks() {
			if err := checkShortcuts(w.e, task); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if task.IsQueued() && w.e.explainer.LongestLimitToStart(task) > 0 {
				advised++
			}
		}
	}
	if advised < 30 {
		t.Errorf("a limit would help only %d tasks", advised)
	}
}

// TestReasonsHardlyGrowWithBookings counts allocations. Each booking suggests a time limit, but few are tried.
func TestReasonsHardlyGrowWithBookings(t *testing.T) {
	cost := func(bookings int) float64 {
		w, last := busyCluster(t, 160, bookings, 20)
		return testing.AllocsPerRun(1, func() { w.e.ReasonFor(w.e.Task(last), Viewer{Role: work.RoleTenant}) })
	}
	if few, many := cost(5), cost(50); many > 2*few {
		t.Errorf("%.0f allocations with 5 bookings, and %.0f with 50", few, many)
	}
}

// busyCluster returns a full cluster with some bookings, and a queue of tasks of mixed widths and time limits.
func busyCluster(tb testing.TB, gpus, bookings, waiting int) (w *benchWorld, last work.TaskID) {
	tb.Helper()
	w, rng := newTenantsWorld(gpus, 0, 100), rand.New(rand.NewPCG(1, 1))
	w.step(SetPools{[]work.Pool{{Name: "p", Mode: work.Dynamic, Booking: work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 1000 * time.Hour, MaxPerTenant: 1}}}})
	submit := func(width int) {
		ev := w.submission(work.Request{GPUs: width})
		ev.Spec.Tenant, ev.Spec.MaxRuntime = fmt.Sprint("t", rng.IntN(w.tenants)), time.Duration(2+rng.IntN(46))*time.Hour
		out := w.e.Step(w.now, ev)
		last = out.Task
		w.answer(out.Commands)
	}
	for range gpus / 4 {
		submit(4)
	}
	for range waiting {
		submit(1 << rng.IntN(4))
	}
	for i := range bookings {
		from := w.now.Add(time.Duration(50+i) * time.Hour)
		if err := w.e.Step(w.now, Book{Tenant: fmt.Sprint("t", i), Pool: "p", GPUs: 2, From: from, Duration: time.Hour}).Err; err != nil {
			tb.Fatal(err)
		}
	}
	return w, last
}

// BenchmarkBusyQueue does what a page of "gpupool queue" and a scheduling pass do on a full cluster.
func BenchmarkBusyQueue(b *testing.B) {
	for _, bookings := range []int{0, 100} {
		w, last := busyCluster(b, 320, bookings, 3000)
		b.Run(fmt.Sprint("bookings=", bookings, "/estimates"), func(b *testing.B) {
			for b.Loop() {
				w.e.EstimateStarts("p")
			}
		})
		b.Run(fmt.Sprint("bookings=", bookings, "/100 reasons"), func(b *testing.B) {
			for b.Loop() {
				for id := last; id > last-100; id-- {
					w.e.ReasonFor(w.e.Task(id), Viewer{Role: work.RoleTenant})
				}
			}
		})
		b.Run(fmt.Sprint("bookings=", bookings, "/pass"), func(b *testing.B) {
			for b.Loop() {
				w.e.pools.RequestPass(w.e.pools.ByName["p"])
				w.step(Tick{})
			}
		})
	}
}
