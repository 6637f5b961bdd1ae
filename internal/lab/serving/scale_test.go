package serving

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// stopwatch measures the CPU time of a scheduler's steps, apart from token reports, which only add to a counter.
type stopwatch struct {
	scheduler
	events         int
	total, longest time.Duration
}

func threadTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t)
	return time.Duration(t.Nano())
}

func (s *stopwatch) Step(now work.Time, ev event.Event) []event.Command {
	if _, tokens := ev.(event.TokensGenerated); tokens || now < epoch.Add(leadIn) {
		return s.scheduler.Step(now, ev)
	}
	began := threadTime()
	out := s.scheduler.Step(now, ev)
	took := threadTime() - began
	s.events, s.total, s.longest = s.events+1, s.total+took, max(s.longest, took)
	return out
}

// BenchmarkScale runs eight models a GPU under load for three minutes, with engines asleep beforehand or from cold. A run
// ends early after 30 s of CPU time. It uses only what release 0.5.0 has too, so that a copy of it can run there.
func BenchmarkScale(b *testing.B) {
	for _, state := range []string{"placed", "cold"} {
		for _, models := range []int{40, 400, 1000} {
			b.Run(fmt.Sprint(state, "/", models), func(b *testing.B) {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				for b.Loop() {
					s, simulated := runAtScale(models, state == "placed")
					b.ReportMetric(float64(s.total.Microseconds())/float64(s.events), "µs/event")
					b.ReportMetric(float64(s.longest.Microseconds())/1000, "ms/longest")
					b.ReportMetric(100*s.total.Seconds()/simulated.Seconds(), "%core")
				}
			})
		}
	}
}

func runAtScale(models int, placed bool) (*stopwatch, time.Duration) {
	t := Poisson(1, models, DefaultRatePerModel, 3*time.Minute).WithOneServerMix(1)
	t.Until = leadIn + 3*time.Minute
	slices.SortStableFunc(t.Models, func(a, b Model) int { return int(b.Memory.WeightsMiB - a.Memory.WeightsMiB) })
	s := &stopwatch{scheduler: schedule.New(schedule.Config{WorkerIdleTimeout: 1 << 60, Autoscaled: true})}
	o := teamObjectives
	o.Cancelled = func() error {
		if s.total > 30*time.Second {
			return unix.ETIME
		}
		return nil
	}
	cl := newCluster(t, ClusterConfig{HostMiB: 2000 << 10, Pods: true}, o, s)
	cl.now = epoch.Add(leadIn - time.Second)
	for gpu := range models / 8 {
		w := cl.addWorker(event.WorkerID(gpu+1), fmt.Sprint(gpu/8), 1)
		for i := gpu; placed && i < models; i += models / 8 {
			kv := t.Models[i].Memory.Size(w.DeviceMiB, w.UsableGPUMiB).KVMiB
			w.Engines = append(w.Engines, cl.addSleepingEngine(event.SetEngineState{Worker: w.ID, EngineName: engineName(i), KVMiB: kv}))
		}
		cl.send(w.WorkerUpdated)
	}
	cl.run()
	return s, cl.now.Sub(epoch) - leadIn
}
