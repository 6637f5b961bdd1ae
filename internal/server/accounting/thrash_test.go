package accounting

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

const begin = work.Time(1_000_000 * time.Second)

func TestGuardLimits(t *testing.T) {
	window := guardWithDefaults(work.Guard{}).Window
	every := func(n int, step time.Duration, x bucket) func(*thrashDetector) work.Time {
		return func(j *thrashDetector) work.Time {
			now := begin
			for range n {
				now = now.Add(step)
				j.add(now, window, x)
			}
			return now
		}
	}
	carves := func(n int, step time.Duration) func(*thrashDetector) work.Time {
		return func(j *thrashDetector) work.Time {
			now := begin
			for range n {
				now = now.Add(step)
				j.recordSliceFailure(now)
			}
			return now
		}
	}
	for name, x := range map[string]struct {
		active, woken int
		bounds        work.Guard
		do            func(*thrashDetector) work.Time
		want          string
	}{
		"few moves":                         {1, 0, work.Guard{}, every(19, time.Second, bucket{Moves: 1}), ""},
		"all idle tasks are parked at once": {100, 0, work.Guard{}, every(100, time.Second, bucket{Moves: 1}), ""},
		"one task thrashes":                 {1, 0, work.Guard{}, every(20, time.Minute, bucket{Moves: 1}), "40 moves per task per hour, the limit is 30: 20 moves of 1 tasks in 30m"},
		"the same over an hour each":        {1, 0, work.Guard{}, every(40, 4*time.Minute, bucket{Moves: 1}), ""},
		"no bound":                          {1, 0, work.NoGuard(), every(500, time.Second, bucket{Moves: 1, Failed: 1, Wakes: 1, WaitTime: time.Hour}), ""},
		"half of the moves fail":            {9, 0, work.Guard{}, every(10, time.Minute, bucket{Moves: 2, Failed: 1}), "10 of 20 moves failed in 30m, the limit is 20 %"},
		"few moves that fail":               {9, 0, work.Guard{}, every(9, time.Minute, bucket{Moves: 1, Failed: 1}), ""},
		"carves fail":                       {9, 0, work.Guard{}, carves(11, time.Second), "11 slice creations failed in 10m, the limit is 10"},
		"sporadic slice failures":           {9, 0, work.Guard{}, carves(50, 2*time.Minute), ""},
		"woken tasks wait":                  {2, 1, work.Guard{}, every(20, 20*time.Second, bucket{Wakes: 1, WaitTime: 11 * time.Second}), "a ratio of 0.55, the limit is 0.5"},
		"woken tasks run":                   {2, 2, work.Guard{}, every(20, 20*time.Second, bucket{Wakes: 1, WaitTime: 11 * time.Second}), ""},
	} {
		t.Run(name, func(t *testing.T) {
			j := thrashDetector{LeasedTasks: x.active, Woken: x.woken}
			j.reset(begin)
			now := x.do(&j)
			if got := j.exceededLimit(x.bounds, now); x.want == "" && got != "" || !strings.Contains(got, x.want) {
				t.Errorf("got %q, want %q", got, x.want)
			}
			if len(j.Buckets) > bucketsPerWindow+1 || len(j.SliceFailureTimes) > maxSliceFailures {
				t.Errorf("%d buckets and %d slice failures are retained, over the limit", len(j.Buckets), len(j.SliceFailureTimes))
			}
		})
	}
}

// Accrued task time does not depend on how often the detector is advanced.
func TestAccruedTaskTime(t *testing.T) {
	const window = 12 * time.Minute
	once, often := thrashDetector{LeasedTasks: 3, Woken: 2}, thrashDetector{LeasedTasks: 3, Woken: 2}
	once.reset(begin)
	often.reset(begin)
	now := begin
	for i := range 400 {
		now = now.Add(time.Duration(i%7) * time.Second)
		often.advance(now, window)
	}
	once.advance(now, window)
	a, b := once.sum(now, window), often.sum(now, window)
	if a != b || a.TaskTime*2 != a.RunTime*3 || a.RunTime > 2*window || a.RunTime < 2*window*11/12 {
		t.Errorf("one update gives %+v, incremental updates give %+v", a, b)
	}
	if later := once.sum(now.Add(2*window), window); later.RunTime != 2*window {
		t.Errorf("much later: %+v", later)
	}
}

// A pool whose moves fail falls back to static mode and logs the moves. It stays static across a restart, and the
// counters start from zero when an operator makes it dynamic again.
func TestGuard(t *testing.T) {
	d := newFixture(t, work.Pool{Name: "main", Mode: work.Dynamic, TTL: -1, Elastic: work.PoolElastic{Cooldown: time.Second, Guard: work.Guard{MaxFailedMoveRatio: 0.3}}}).hosts(host("h0", "GPU-0"))
	id := d.submit("a", work.Request{GPUs: 1})
	d.fails = work.Suspend
	park := func(times int) engine.PoolView {
		for range times {
			d.do(engine.Park{Task: id}) // A move that names no user counts as the scheduler's.
			d.after(10 * time.Second)
		}
		return d.e.Pools()[0]
	}
	if p := park(9); p.EffectiveMode != work.Dynamic || p.Fallbacks != 0 {
		t.Errorf("after nine failed moves the mode is %s", p.EffectiveMode)
	}
	p := park(1)
	if p.EffectiveMode != work.Static || p.Fallbacks != 1 || !strings.Contains(p.FallbackReason, "9 of 10 moves failed in 30m, the limit is 30 %") || len(p.Change.Log) != 19 {
		t.Errorf("after ten failed moves the mode is %s: %s\n%s", p.EffectiveMode, p.FallbackReason, strings.Join(p.Change.Log, "\n"))
	}
	d.restart()
	if again := d.e.Pools()[0]; again.FallbackReason != p.FallbackReason || again.EffectiveMode != work.Static {
		t.Errorf("after a restart the mode is %s: %s", again.EffectiveMode, again.FallbackReason)
	}
	d.do(engine.SetMode{Pool: "main", Mode: work.Dynamic, By: "ann"})
	if p := park(9); p.EffectiveMode != work.Dynamic || p.FallbackReason != "" || p.Fallbacks != 1 {
		t.Errorf("after a reset to dynamic the mode is %s: %s", p.EffectiveMode, p.FallbackReason)
	}
}

func TestGuardIgnoresRequestedMoves(t *testing.T) {
	for by, want := range map[string]work.PoolMode{"ann": work.Dynamic, "": work.Static} {
		d := newFixture(t, work.Pool{Name: "main", Mode: work.Dynamic, TTL: -1}).hosts(host("h0", "GPU-0"))
		id := d.submit("a", work.Request{GPUs: 1})
		for range 30 {
			d.after(time.Second).do(engine.Park{Task: id, By: by})
			d.after(time.Second).do(engine.Wake{Task: id, By: by})
		}
		if p := d.e.Pools()[0]; p.EffectiveMode != want {
			t.Errorf("after 30 parks by %q the pool is %s, want %s: %s", by, p.EffectiveMode, want, p.FallbackReason)
		}
	}
}
