package serving

import (
	"cmp"
	"flag"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

var shortRAMSeed = flag.Uint64("short-ram-seed", 1, "the seed of the load in the tests of short RAM")

// shortRAM is the forty models' even load on hosts with little RAM or slow swaps, with a count of what their engines do.
type shortRAM struct {
	*operator
	hasStarted  map[string]bool // by model
	restarts    map[int]int     // by hour; any start but a model's first
	layoutMoves int             // engines that ended for another layout
	firstMoveAt time.Duration   // when the first of those ended
	unexplained int             // engines that ended without a reason
}

func newShortRAM(seed uint64, models, gpus int, hostGiB int64, length time.Duration) *shortRAM {
	traffic, c, _ := evenLoad(models, length, ClusterConfig{HostMiB: hostGiB << 10})(seed)
	return watchLayout(traffic, gpus, c)
}

func watchLayout(traffic *Traffic, gpus int, c ClusterConfig) *shortRAM {
	s := &shortRAM{operator: newOperator(traffic, gpus, c, teamObjectives), hasStarted: map[string]bool{}, restarts: map[int]int{}}
	s.sched = s
	return s
}

func (s *shortRAM) Step(now work.Time, ev event.Event) []event.Command {
	out := s.operator.Step(now, ev)
	for _, command := range out {
		switch c, _ := command.(event.Transition); {
		case c.EngineName == "":
		case c.Phase == phase.Stopping && c.Code == "":
			s.unexplained++
		case c.Phase == phase.Stopping && strings.Contains(c.Detail, "rearrange_models"):
			s.layoutMoves++
			s.firstMoveAt = cmp.Or(s.firstMoveAt, now.Sub(epoch)-leadIn)
		}
		if c, ok := command.(event.SetEngineState); ok && c.State == phase.Awake && s.workers[c.Worker].engines[c.EngineName] == nil {
			if model := event.ModelOf(c.EngineName); s.hasStarted[model] {
				s.restarts[int((now.Sub(epoch)-leadIn).Hours())]++
			} else {
				s.hasStarted[model] = true
			}
		}
	}
	return out
}

func (s *shortRAM) at(d time.Duration, do func()) { s.after(epoch.Add(leadIn+d).Sub(s.now), do) }

// goodBetween is the share of good requests among those of a period.
func (s *shortRAM) goodBetween(from, to time.Duration) float64 {
	good, all := 0.0, 0.0
	for _, r := range s.requests {
		if at := r.At - leadIn; from <= at && at < to {
			all++
			if r.client.Stream.Good() {
				good++
			}
		}
	}
	return good / all
}

func (s *shortRAM) restartsByHour(hours int) (all []int) {
	for hour := range hours {
		all = append(all, s.restarts[hour])
	}
	return all
}

// On one GPU fewer than it needs, no layout is good enough, and the scheduler must not keep looking for one.
func TestRestartsDieDownWithShortRAM(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	const hours = 12
	for _, c := range []struct {
		gpus    int
		hostGiB int64
	}{{9, 480}, {8, 480}, {10, 240}, {9, 240}} {
		t.Run(fmt.Sprint(c.hostGiB, "GiB/", c.gpus), func(t *testing.T) {
			t.Parallel()
			s := newShortRAM(*shortRAMSeed, 40, c.gpus, c.hostGiB, hours*time.Hour)
			score := s.run()
			restarts, late := s.restartsByHour(hours), 0
			for _, n := range restarts[hours/2:] {
				late += n
			}
			t.Logf("%.1f %% good, %d failed; restarts in each hour: %v", 100*score.ClientSLO.Good, score.Failed, restarts)
			if score.Failed > 0 || s.layoutMoves == 0 || s.unexplained > 0 || late > restarts[0] {
				t.Errorf("want no failure, a reason for each restart, and fewer in the last six hours than in the first one; "+
					"%d were for the layout, and %d had no reason", s.layoutMoves, s.unexplained)
			}
		})
	}
}

// Each event comes after an hour, when the layout is in place. Without it, about 80 % of the requests are good.
func TestLayoutForShortRAMIsKeptOrRegained(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	const eventAt, recovered, length = time.Hour, 2 * time.Hour, 3 * time.Hour
	for name, disturb := range map[string]func(*shortRAM){
		"a restart of the server": func(s *shortRAM) { s.restart() },
		"a rollout of one model":  func(s *shortRAM) { s.change(3, "flag") },
		"a rollout of all":        func(s *shortRAM) { s.change(-1, "flag") },
		"a crash of an engine":    func(s *shortRAM) { s.fail(s.engines[0], "killed") },
		"a drain":                 func(s *shortRAM) { s.drainBusyModel() },
		"a job":                   func(s *shortRAM) { s.submitJob(20 * time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShortRAM(*shortRAMSeed, 40, 10, 240, length)
			s.at(eventAt, func() { disturb(s) })
			score := s.run()
			during, after := s.goodBetween(eventAt, recovered), s.goodBetween(recovered, length)
			t.Logf("%.1f %% good in the next hour and %.1f %% then, %d failed; restarts: %v", 100*during, 100*after, score.Failed, s.restartsByHour(3))
			if after < 0.98 || score.Failed > 0 {
				t.Error("want 98 % good requests again, and no failure")
			}
		})
	}
}

// withoutLayout allows one model a second replica, which its load never needs. That switches the search off.
func (s *shortRAM) withoutLayout() *shortRAM {
	m := s.models[0].Model
	m.MaxReplicas = 2
	s.models[0].Model = m
	s.models[0].history = s.models[0].history.Amend(1, m)
	s.inbox = nil
	s.publish()
	return s
}

// Both come while the first layout's moves are under way. One move takes a start, and then the old engine's last answers.
func TestNothingWaitsForTheMovesOfALayout(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	const oneMove = 90 * time.Second
	for name, begin := range map[string]func(*shortRAM) (isDone func() bool){
		"a job": func(s *shortRAM) func() bool {
			job := s.submitJob(time.Hour)
			return func() bool { return s.writer.Engine.Task(job).IsRunning() }
		},
		"a rollout": func(s *shortRAM) func() bool {
			s.change(3, "flag")
			return func() bool { return s.pending() == 0 }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const length = 45 * time.Minute
			probe := newShortRAM(*shortRAMSeed, 40, 10, 240, length)
			probe.run()
			took := func(s *shortRAM) (took time.Duration) {
				var poll func(func() bool)
				poll = func(isDone func() bool) {
					s.after(time.Second, func() {
						if took += time.Second; !isDone() && took < length {
							poll(isDone)
						}
					})
				}
				s.at(probe.firstMoveAt, func() { poll(begin(s)) })
				s.run()
				return took
			}
			with := took(newShortRAM(*shortRAMSeed, 40, 10, 240, length))
			without := took(newShortRAM(*shortRAMSeed, 40, 10, 240, length).withoutLayout())
			t.Logf("it takes %s from %s on, and %s without a layout", with, probe.firstMoveAt, without)
			if probe.layoutMoves < 2 || with > without+oneMove {
				t.Errorf("want at most one move more, while several are due; %d were", probe.layoutMoves)
			}
		})
	}
}

func (s *shortRAM) submitJob(runs time.Duration) work.TaskID {
	s.jobLength = func(*work.Spec) time.Duration { return runs }
	s.apply(engine.SetTenant{Tenant: work.Tenant{Name: "ann"}})
	spec := work.Spec{Tenant: "ann", Pool: poolName, Priority: work.Normal, Class: work.Training, Request: work.Request{GPUs: 1}, Command: []string{"train"}}
	return s.apply(engine.Submit{Spec: spec}).Task
}

// BenchmarkShortRAM compares the longest step of 64 models on short RAM, with and without the search for a layout.
func BenchmarkShortRAM(b *testing.B) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // A step that assists the collector would be the longest.
	longest := func(prepare func(*shortRAM) *shortRAM) (time.Duration, int) {
		var runs []time.Duration
		var s *shortRAM
		for range 3 { // The runs are identical, so the shortest has the least noise.
			runtime.GC()
			s = prepare(newShortRAM(1, 64, 16, 360, 40*time.Minute))
			watch := &stopwatch{scheduler: s}
			s.sched = watch
			s.run()
			runs = append(runs, watch.longest)
		}
		return slices.Min(runs), s.layoutMoves
	}
	for b.Loop() {
		with, moves := longest(func(s *shortRAM) *shortRAM { return s })
		without, needless := longest((*shortRAM).withoutLayout)
		if moves == 0 || needless > 0 {
			b.Fatalf("a search moved %d engines, and %d where none may run", moves, needless)
		}
		b.ReportMetric(float64(moves), "moves")
		b.ReportMetric(float64(with.Microseconds())/1000, "ms/longest")
		b.ReportMetric(float64(with)/float64(without), "longest/without")
	}
}
