package loop

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

const year = 365 * 24 * time.Hour

func TestDowntime(t *testing.T) {
	const newest, uptime = work.Time(50 * year), 100 * time.Hour
	thisBoot := engine.Boot{ID: "this", Zero: newest.Add(time.Minute - uptime)}
	other := engine.Boot{ID: "other", Zero: thisBoot.Zero}
	for name, x := range map[string]struct {
		stored          engine.Boot
		fileAge, byWall time.Duration
		wantDowntime    time.Duration
	}{
		"a suspend":           {thisBoot, 0, 8 * time.Hour, time.Minute},
		"a step back":         {thisBoot, 0, -8 * time.Hour, time.Minute},
		"a restored VM":       {engine.Boot{ID: "this", Zero: newest.Add(-2 * uptime)}, 0, time.Hour, time.Hour},
		"a reboot":            {other, time.Minute, 8 * time.Hour, 8 * time.Hour},
		"a boot in the past":  {other, 0, -year, 0},
		"a boot a year ahead": {other, 0, year, 0},
		"an upgrade":          {engine.Boot{}, 8 * time.Hour, 8 * time.Hour, 8 * time.Hour},
		"one after a suspend": {engine.Boot{}, time.Minute, 8 * time.Hour, time.Minute},
		"one after a reboot":  {engine.Boot{}, 0, 8 * time.Hour, 8 * time.Hour},
	} {
		c := newClock(x.stored, newest, Machine{BootID: "this", Downtime: x.fileAge}, newest.Add(x.byWall), uptime)
		if got := c.Zero.Add(uptime).Sub(newest); got != x.wantDowntime {
			t.Errorf("%s: the downtime is %s, want %s", name, got, x.wantDowntime)
		}
	}
}

// Of a journal in Redis, a server knows only when it last saw a record.
func TestDowntimeOfAnUpgradeOnRedis(t *testing.T) {
	const newest, uptime = work.Time(50 * year), 100 * time.Hour
	for name, x := range map[string]struct{ sinceRecord, byWall, want time.Duration }{
		"after a suspend":      {time.Minute, 8 * time.Hour, time.Minute},
		"of an idle server":    {8 * time.Hour, time.Minute, time.Minute},
		"with a long downtime": {8 * time.Hour, 8 * time.Hour, 8 * time.Hour},
	} {
		m := Machine{BootID: "this", MaxDowntime: func() time.Duration { return x.sinceRecord }}
		c := newClock(engine.Boot{}, newest, m, newest.Add(x.byWall), uptime)
		if got := c.Zero.Add(uptime).Sub(newest); got != x.want {
			t.Errorf("%s: the downtime is %s, want %s", name, got, x.want)
		}
	}
}

// A jump of the wall clock neither fires timers early nor stalls them when it is corrected.
func TestWallClockJumps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		var off atomic.Int64
		w.wall = func() time.Time { return time.Now().Add(time.Duration(off.Load())) }
		l := w.start()
		l.setUp()
		if _, err := l.Apply(t.Context(), engine.SetTenant{Tenant: work.Tenant{Name: "b"}}); err != nil {
			t.Fatal(err)
		}
		holder := spec("1", "24h")
		holder.Tenant = "b"
		l.submit(holder) // all others wait for another tenant
		waiting := func() work.TaskID {
			s := spec("1", "1s")
			s.TTL = 10 * time.Minute
			return l.submit(s)
		}
		expires := func(id work.TaskID) {
			t.Helper()
			after(8 * time.Minute)
			if s := l.state(id); s != work.Queued {
				t.Errorf("after 8 of 10 minutes it is %s", s)
			}
			after(4 * time.Minute)
			if s := l.state(id); s != work.Expired {
				t.Errorf("after 12 of 10 minutes it is %s", s)
			}
		}
		id := waiting()
		off.Store(int64(24 * time.Hour))
		expires(id)
		id = waiting()
		off.Store(0)
		expires(id)
		id = waiting()
		off.Store(-int64(24 * time.Hour))
		expires(id)
		if err := l.end(); err != nil {
			t.Error(err)
		}
		l = w.start() // The wall clock is now a day behind the journal.
		expires(waiting())
		if err := l.end(); err != nil {
			t.Error(err)
		}
	})
}

// 0.14.0 named no boot, and after a suspend of eight hours its clock was that far behind.
func TestUpgradeWithASlewedClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newClockWorld(t)
		w.cfg.Machine = Machine{}
		l := w.boot()
		now := work.TimeOf(time.Now())
		job := l.submit(limited(4 * time.Hour))
		before := w.book(l, now.Add(20*time.Hour))
		converted := now.Add(11*time.Hour + 100*time.Millisecond) // It would have read that ten hours after the suspend.
		w.book(l, converted)
		deferred := spec("0", "1s")
		deferred.Begin = converted
		waiting := l.submit(deferred)
		mustSucceed(t, l.end())

		w.offset.Store(int64(8 * time.Hour))
		after(time.Minute)
		w.cfg.Machine = Machine{BootID: "0", Uptime: w.uptime, Downtime: time.Minute}
		l = w.start()
		after(2 * time.Minute)
		l.Inspect(func(e *engine.Engine) {
			if task := e.Task(job); !task.IsRunning() || task.RunTime(e.Now()) > 4*time.Minute {
				t.Errorf("the job is %s, after %s", task.State, task.RunTime(e.Now()))
			}
			isAsGiven := func(at work.Time) bool { return at.Sub(now.Add(18*time.Hour)).Abs() < 10*time.Second }
			if b := e.Bookings(); !isAsGiven(b[0].From) || b[0].To.Sub(b[0].From) != time.Hour || b[1].From != before.From {
				t.Errorf("the bookings are %+v", b)
			}
			if begin := e.Task(waiting).Spec.Begin; !isAsGiven(begin) {
				t.Errorf("the deferred task begins at %s", begin.Text())
			}
		})
		l.checkConsistent()
		mustSucceed(t, l.end())
	})
}
