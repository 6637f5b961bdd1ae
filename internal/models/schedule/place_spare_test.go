package schedule

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMemoryThatAJobCanHave(t *testing.T) {
	for worker, want := range map[string]work.SpareMemory{
		"worker 1 awake=a":          {MiB: 18 << 10, IdleMiB: 48 << 10},
		"worker 1 awake=a asleep=b": {MiB: 18<<10 - 1792, IdleMiB: 18 << 10},
		// The driver's memory comes out of the headroom, but other programs cannot take all of that.
		"worker 1 awake=a gpu=77": {MiB: 18 << 10, IdleMiB: 48 << 10},
		"worker 1 awake=a gpu=75": {MiB: 15<<10 + 1280, IdleMiB: 45<<10 + 1280},
		"worker 1 awake=a gpus=2": {},
	} {
		unittest.Equal(t, worker, playing(t, "a sleeps gpu=30; b sleeps gpu=60", worker).s.SpareMemory(1), want)
	}
}

// leave gives worker 1 what jobs leave of its GPU.
func (w *world) leave(gib int64) {
	x := w.s.worker(1).WorkerUpdated
	x.UsableGPUMiB = gib << 10
	x.BesideJobs = gib < 78
	w.step(x)
}

func TestEngineTakesNoMemoryOfAJob(t *testing.T) {
	for script, waits := range map[string]string{
		"models a sleeps gpu=60 program=new trial":  "jobs leave 50.0 GiB",
		"models a sleeps\nb sleeps gpu=60; ask b 2": "",
	} {
		w := playing(t, "a sleeps", "keep-warm; worker 1 awake=a")
		w.leave(50)
		log := w.play(t, script+"; blocked then=10s; ask a 1; over 1")
		unittest.Equal(t, log, strings.Count(log, "> start"), 0)
		unittest.Contains(t, "beside the job", log, "send 1")
		unittest.Equal(t, "it says why", strings.Contains(w.s.RolloutWaits("a"), waits), true)
		w.leave(78)
		unittest.Contains(t, "after the job", w.play(t, "wait for=10s"), "> start")
	}
}

func TestNoEngineIsStoppedOnAGuessBesideAJob(t *testing.T) {
	w := playing(t, "a sleeps gpu=50; b sleeps gpu=50", "keep-warm; worker 1 awake=a")
	x := w.s.worker(1).WorkerUpdated
	x.UsableGPUMiB = 50<<10 + 1600 // A sleeper keeps 1536 MiB, and is estimated at 1792.
	x.BesideJobs = true
	w.step(x)
	log := w.play(t, "blocked; ask b 1 then=20s; over 1; ask a 2 then=5s")
	unittest.Equal(t, log, strings.Count(log, "> stop"), 0)
	unittest.Contains(t, "log", log, "send 2")
}
