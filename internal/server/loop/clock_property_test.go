package loop

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// clockWorld has a wall clock that can be stepped. A suspend is a step forward, since nothing runs meanwhile. The
// bubble's time is the time that passes, and the world notes by it what happens to tasks.
type clockWorld struct {
	*world
	offset atomic.Int64
	began  time.Time

	mu       sync.Mutex
	tasks    map[work.TaskID]*observedTask
	bookings map[uint64]work.Booking // those that no server has seen to their end
}

type observedTask struct {
	spec                          *work.Spec
	placed, started, ended, freed time.Time
}

func newClockWorld(t *testing.T) *clockWorld {
	w := &clockWorld{world: newWorld(t, "8xH100-80GB"), began: time.Now(), tasks: map[work.TaskID]*observedTask{}, bookings: map[uint64]work.Booking{}}
	w.wall = func() time.Time { return time.Now().Add(time.Duration(w.offset.Load())) }
	w.cfg.Machine = Machine{BootID: "0", Uptime: w.uptime}
	w.cfg.Watcher = w
	rules := work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 100 * time.Hour, MaxPerTenant: 9, UnusedTimeout: 24 * time.Hour}
	w.cfg.Pools = []work.Pool{{Name: "p", Mode: work.Static, Booking: rules}}
	return w
}

func (w *clockWorld) uptime() time.Duration { return time.Since(w.began) }

func (w *clockWorld) boot() *runningLoop {
	l := w.start()
	_, err := l.Apply(w.t.Context(), engine.SetTenant{Tenant: work.Tenant{Name: "a"}})
	mustSucceed(w.t, err)
	after(6 * time.Second)
	return l
}

func (w *clockWorld) book(l *runningLoop, from work.Time) work.Booking {
	id, err := l.Apply(w.t.Context(), engine.Book{Tenant: "a", Pool: "p", GPUs: 1, From: from, Duration: time.Hour})
	mustSucceed(w.t, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bookings[uint64(id)] = work.Booking{From: from, To: from.Add(time.Hour)}
	return w.bookings[uint64(id)]
}

func limited(limit time.Duration) work.Spec {
	s := spec("1", "1000h")
	s.MaxRuntime = limit
	return s
}

func (w *clockWorld) Published(*View) {}

func (w *clockWorld) Commit(c Commit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	wall := work.TimeOf(w.wall())
	for _, ev := range c.Events {
		switch task := w.tasks[ev.Task]; f := ev.Fact.(type) {
		case engine.Submitted:
			w.tasks[f.Task] = &observedTask{spec: f.Spec}
		case engine.Placed:
			task.placed = time.Now()
			if wall < task.spec.Begin {
				w.t.Errorf("task %d starts %s early", f.Task, task.spec.Begin.Sub(wall))
			}
		case engine.StateChanged:
			if f.State == work.StateRunning {
				task.started = time.Now()
			} else if f.State.Terminal() {
				task.ended = time.Now()
			}
		case engine.Freed:
			task.freed = time.Now()
		case engine.BookingEnded:
			if to := w.bookings[f.ID].To; wall < to {
				w.t.Errorf("booking %d ends %s early: %s", f.ID, to.Sub(wall), f.Reason)
			} else if wall.Sub(to) <= time.Minute {
				delete(w.bookings, f.ID)
			}
		}
	}
}

// check needs a server that has run for longer than its grace period.
func (w *clockWorld) check(l *runningLoop) {
	mustSucceed(w.t, l.Ping(w.t.Context()))
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	wall, held := work.TimeOf(w.wall()), time.Duration(0)
	for id, task := range w.tasks {
		switch limit := task.spec.MaxRuntime; {
		case limit == 0:
			if task.placed.IsZero() && wall > task.spec.Begin {
				w.t.Errorf("task %d is %s late", id, wall.Sub(task.spec.Begin))
			}
			continue
		case task.ended.IsZero() && time.Since(task.started) > limit+time.Second:
			w.t.Errorf("task %d has run for %s, with a limit of %s", id, time.Since(task.started), limit)
		case !task.ended.IsZero() && task.ended.Sub(task.started) < limit:
			w.t.Errorf("task %d ended after %s, with a limit of %s", id, task.ended.Sub(task.started), limit)
		}
		if task.freed.IsZero() {
			held += time.Since(task.placed)
		} else {
			held += task.freed.Sub(task.placed)
		}
	}
	l.Inspect(func(e *engine.Engine) {
		for id, want := range w.bookings {
			isAsBooked := func(b work.Booking) bool { return b.ID == id && b.From == want.From && b.To == want.To }
			if slices.ContainsFunc(e.Bookings(), isAsBooked) != (wall < want.To) {
				w.t.Errorf("at %s, booking %d until %s is among %+v", wall.Text(), id, want.To.Text(), e.Bookings())
			}
		}
		if err := l.writer.Check(); err != nil || e.Now() != wall {
			w.t.Errorf("the engine is %s ahead; its check says %v", e.Now().Sub(wall), err)
		}
	})
	if got := chargedTime(w.t, l, wall); (got - held).Abs() > time.Second {
		w.t.Errorf("%s of GPU time are charged, want %s", got, held)
	}
}

// chargedTime reads the ledger as of a wall time, which the engine has reached.
func chargedTime(t *testing.T, l *runningLoop, wall work.Time) time.Duration {
	pools, now := l.DailyUsage(0, math.MaxInt32)
	if pools[0].Began > wall || now != wall {
		t.Errorf("at %s, the report covers %s to %s", wall.Text(), pools[0].Began.Text(), now.Text())
	}
	return time.Duration(accounting.Sum(pools[0].Total).Allocated.Sum()) * time.Microsecond
}

// disturb steps the clock, restarts the server, or both.
func (w *clockWorld) disturb(l *runningLoop, rng *rand.Rand) *runningLoop {
	step := func() {
		sizes := []time.Duration{2 * time.Second, 20 * time.Minute, 8 * time.Hour, 30 * time.Hour}
		w.offset.Add(int64(sizes[rng.IntN(len(sizes))]) * int64(1-2*rng.IntN(2)))
	}
	kind := rng.IntN(5)
	if kind == 0 {
		step()
		return l
	}
	mustSucceed(w.t, l.end())
	after(time.Duration(rng.IntN(600)) * time.Second)
	switch kind {
	case 1:
		step()
	case 2: // Another machine takes over, with the same wall clock.
		w.cfg.Machine.BootID = fmt.Sprint(rng.Uint64())
	case 3: // One start in a wrong year.
		wrong := int64(3*year) * int64(1-2*rng.IntN(2))
		w.offset.Add(wrong)
		l = w.start()
		synctest.Wait()
		mustSucceed(w.t, l.end())
		w.offset.Add(-wrong)
	}
	return w.start()
}

// Through steps of the clock, suspends and restarts, a job runs for its time limit and is charged for that, and
// appointments keep their wall time.
func TestDrawnClocks(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, rng := newClockWorld(t), rand.New(rand.NewPCG(seed, 0))
				l := w.boot()
				for round := range 16 {
					soon := work.TimeOf(w.wall()).Add(time.Duration(1+rng.IntN(600)) * time.Minute)
					deferred := spec("0", "1s")
					deferred.Begin = soon
					l.submit(deferred)
					if round%4 == 0 {
						w.book(l, soon)
					} else if round%2 == 1 {
						l.submit(limited(time.Duration(1+rng.IntN(12)) * time.Minute))
					}
					after(time.Duration(5+rng.IntN(60)) * time.Second)
					l = w.disturb(l, rng)
					after(2 * time.Minute)
					w.check(l)
				}
				l.checkConsistent()
				mustSucceed(t, l.end())
			})
		})
	}
}
