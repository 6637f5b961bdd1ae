package sim

import (
	"context"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// simulationWithSlots returns a simulation with tasks in the given slots, bypassing the engine's placement.
func simulationWithSlots(t *testing.T, tasks ...taskProgress) (*simulation, []*taskProgress) {
	t.Helper()
	s, err := newSimulation(context.Background(), setup(t, "2xL40S", task(0, 1, 1, 0)), work.Static)
	if err != nil {
		t.Fatal(err)
	}
	var out []*taskProgress
	for i := range tasks {
		p := &tasks[i]
		p.id = work.TaskID(i + 1)
		p.members = 1
		p.active = true
		p.rate = 1
		p.updatedAt = simStart
		s.rec.rows = append(s.rec.rows, taskRow{requestedMilli: 1000})
		s.traceIndex = append(s.traceIndex, 0)
		s.activities = append(s.activities, nil)
		s.progress[p.id] = p
		for _, x := range p.slots {
			if x.shared {
				s.sharers[x.gpu] = append(s.sharers[x.gpu], p)
			}
		}
		out = append(out, p)
	}
	for _, p := range out {
		s.updateRates(simStart, p)
		s.scheduleCompletion(simStart, p)
	}
	return s, out
}

// finishTimes processes events until n tasks have exited, and returns their exit times in seconds.
func finishTimes(s *simulation, n int) map[work.TaskID]float64 {
	out := map[work.TaskID]float64{}
	var evs eventBatch
	for s.events.pending() && len(out) < n {
		x := s.events.pop()
		evs.clear()
		s.onWorkDone(x.at, x, &evs)
		if len(evs.exit) > 0 {
			out[x.owner.Task] = x.at.Sub(simStart).Seconds()
		}
	}
	return out
}

func TestContentionSlowsTasks(t *testing.T) {
	const gpu0, gpu1 = 0, 1
	on := func(gpus ...int) []gpuSlot {
		var out []gpuSlot
		for _, g := range gpus {
			out = append(out, gpuSlot{gpu: g, shared: true, maxShare: 1})
		}
		return out
	}
	s100, s50 := 100*time.Second, 50*time.Second
	for _, c := range []struct {
		what  string
		tasks []taskProgress
		want  []float64
	}{
		{"alone", []taskProgress{{slots: on(gpu0), gpusPerSlot: 1, demand: 1, remaining: s100}}, []float64{100}},
		{"both fit", []taskProgress{{slots: on(gpu0), gpusPerSlot: 1, demand: 0.4, remaining: s100}, {slots: on(gpu0), gpusPerSlot: 1, demand: 0.6, remaining: s50}}, []float64{100, 50}},
		// At 1/1.4 until 70 s, when both have done 50 s; the other 50 s alone.
		{"oversubscribed", []taskProgress{{slots: on(gpu0), gpusPerSlot: 1, demand: 0.8, remaining: s100}, {slots: on(gpu0), gpusPerSlot: 1, demand: 0.6, remaining: s50}}, []float64{120, 70}},
		// Three at 1/3 until 150 s; then two at 1/2: 50 s in 100 s.
		{"three", []taskProgress{{slots: on(gpu0), gpusPerSlot: 1, demand: 1, remaining: s100}, {slots: on(gpu0), gpusPerSlot: 1, demand: 1, remaining: s50}, {slots: on(gpu0), gpusPerSlot: 1, demand: 1, remaining: s100}}, []float64{250, 150, 250}},
		// Two fully busy half-GPU tasks do not contend.
		{"halves", []taskProgress{{slots: on(gpu0), gpusPerSlot: 0.5, demand: 1, remaining: s100}, {slots: on(gpu0), gpusPerSlot: 0.5, demand: 1, remaining: s50}}, []float64{100, 50}},
		// The gang runs at its slower GPU's rate of 1/2 until the other task ends at 100 s.
		{"a gang", []taskProgress{{slots: on(gpu0, gpu1), gpusPerSlot: 1, demand: 1, remaining: s100}, {slots: on(gpu1), gpusPerSlot: 1, demand: 1, remaining: s50}}, []float64{150, 100}},
		// A 2/7 MIG instance halves the speed of a task that needs 4/7, and does not affect its neighbour.
		{"MIG instance", []taskProgress{{slots: []gpuSlot{{gpu: gpu0, maxShare: 2. / 7}}, gpusPerSlot: 1, demand: 4. / 7, remaining: s100}, {slots: []gpuSlot{{gpu: gpu0, maxShare: 5. / 7}}, gpusPerSlot: 1, demand: 5. / 7, remaining: s50}}, []float64{200, 50}},
	} {
		s, all := simulationWithSlots(t, c.tasks...)
		got := finishTimes(s, len(all))
		for i, want := range c.want {
			near(t, c.what, got[work.TaskID(i+1)], want)
		}
	}
}

// A suspended task makes no progress and does not slow its neighbour.
func TestSuspensionPausesProgress(t *testing.T) {
	on := []gpuSlot{{gpu: 0, shared: true, maxShare: 1}}
	s, all := simulationWithSlots(t, taskProgress{slots: on, gpusPerSlot: 1, demand: 1, remaining: 100 * time.Second}, taskProgress{slots: on, gpusPerSlot: 1, demand: 1, remaining: 100 * time.Second})
	at := func(sec int) work.Time { return simStart.Add(time.Duration(sec) * time.Second) }
	s.pauseProgress(at(20), 1, false) // both have done 10 s
	all[0].active, all[0].updatedAt = true, at(50)
	s.updateRates(at(50), all[0]) // the other has done 40 s
	got := finishTimes(s, 2)
	// Both at a half until the other has done its 60 s, at 170 s, when this one has 30 s left.
	near(t, "neighbour's finish time", got[2], 170)
	near(t, "suspended", got[1], 200)
}

// A borrower that is preempted for a waking notebook checkpoints, and later resumes from there.
func TestRestartKeepsWork(t *testing.T) {
	notebook := task(0, 1000, 1, 0)
	notebook.Class = workload.Interactive
	notebook.UsedMiB = 1
	notebook.Requests = []workload.Request{{At: 100 * time.Second, Duration: 200 * time.Second}}
	borrower := task(1, 400, 1, 0)
	// A checkpoint of 2 GiB takes 2 s to write and 2 s to read.
	borrower.LoadTime = 10 * time.Second
	borrower.UsedMiB = 2048
	run := func(grace time.Duration) *Outcome {
		borrower.Grace = grace
		s := setup(t, "1xH100-80GB", notebook, borrower)
		s.Elastic = work.PoolElastic{OnIdle: map[work.Class]work.IdleAction{work.Interactive: work.IdlePark},
			IdleTimeout: map[work.Class]time.Duration{work.Interactive: 20 * time.Second}, Cooldown: time.Second}
		return run(t, s, work.Dynamic)
	}
	o := run(time.Minute)
	if o.Preemptions != 1 || o.Finished != 2 {
		t.Fatalf("got %+v", o.PolicyResult)
	}
	// The borrower is queued, so the notebook is parked at its first idle sample (5 s), which takes 1.0001 s. It
	// wakes at 100 s, when the borrower has run for 94 s, 10 of them loading. The borrower checkpoints for 2 s and
	// exits in 1 s. Once the cell has ended and the notebook is parked again, the borrower reloads and restores
	// for 2 s.
	wake, price := 100., 1+1./9830
	borrowerBegan := 5 + price
	cell := wake + 3 + price // begins
	again := cell + 200 + 5 + price
	ends := again + 400 + 2 - (wake - borrowerBegan - 10)
	near(t, "first wait of a cell", o.RequestWaitMean, cell-wake)
	near(t, "completion", o.JCTMean, (1000+ends-1)/2)
	if lost := run(time.Second); lost.JCTMean < o.JCTMean+39 {
		t.Errorf("a 1 s grace period is too short to checkpoint: completion %g s, with a minute %g s", lost.JCTMean, o.JCTMean)
	}
}

// TestIdleAndUnused: a phase of 30 % leaves its GPU busy, and 70 % of it unused.
func TestIdleAndUnused(t *testing.T) {
	x := task(0, 100, 1, 0)
	x.Phases = []workload.Phase{{For: 30 * time.Second, Compute: 0.3}, {For: 20 * time.Second}}
	o := run(t, setup(t, "2xH100-80GB", x), work.Static)
	near(t, "idle", o.IdleOfAllocated, 0.4)
	near(t, "overall idle fraction", o.IdleOfAll, 0.7)
	near(t, "unused", o.UnusedOfAllocated, 1-0.6*0.3)
	near(t, "IdleWaiting with an empty queue", o.IdleWhileQueued, 0)

	y := task(10, 50, 2, 0) // waits until both are free
	o = run(t, setup(t, "2xH100-80GB", x, y), work.Static)
	// From 10 s to 100 s: 50 s of 90 computed, on one GPU of two.
	near(t, "idle fraction while a task is queued", o.IdleWhileQueued, 1-50./180)
	near(t, "unused fraction while a task is queued", o.UnusedWhileQueued, 1-50.*0.3/180)
}

// A resize completes after resizeTime.
func TestResizeIsAnswered(t *testing.T) {
	s, _ := simulationWithSlots(t, taskProgress{remaining: time.Hour})
	want := func(do work.Action, milli int) work.Command {
		return work.Command{Action: do, Owner: work.Owner{Task: 1, Epoch: 1}, Host: s.setup.Hosts[0].Name, GPUIDs: []string{s.setup.Hosts[0].GPUs[0].ID},
			Slices: []work.Slice{{Mode: gpu.ModeShared, Milli: milli, Share: &work.Share{Milli: milli, MemMiB: 1000}}}}
	}
	for _, c := range []work.Command{want(work.CreateSlices, 500), want(work.Resize, 250)} {
		if err := s.execute(simStart, c); err != nil {
			t.Fatal(err)
		}
	}
	var evs eventBatch
	for s.events.pending() {
		if x := s.events.pop(); x.kind == resized {
			s.handleActivityEvent(x.at, x, &evs)
			near(t, "answer", x.at.Sub(simStart).Seconds(), resizeTime.Seconds())
		}
	}
	if len(evs.list) != 1 {
		t.Fatalf("got %v", evs.list)
	}
	if done, ok := evs.list[0].(engine.ResizeDone); !ok || done.Owner != (work.Owner{Task: 1, Epoch: 1}) {
		t.Errorf("got %v", evs.list)
	}
}

func TestSlowRunIsAborted(t *testing.T) {
	s := setup(t, "1xH100-80GB", task(0, 100, 1, 0), task(0, 100, 1, 0), task(0, 100, 1, 0))
	for limit, want := range map[float64]bool{0: false, 1.1: true, 10: false} {
		s.MaxSlowdownP95 = limit
		if o := run(t, s, work.Static); o.Aborted != want {
			t.Errorf("slowdowns of up to %g: ended early: %v", limit, o.Aborted)
		}
	}
}

// After a whole GPU becomes a share, its task contends with the other tasks there.
func TestResizedTaskIsSlowedByNeighbour(t *testing.T) {
	whole := []gpuSlot{{gpu: 0, maxShare: 1}}
	shared := []gpuSlot{{gpu: 0, shared: true, maxShare: 1}}
	s, all := simulationWithSlots(t, taskProgress{slots: whole, gpusPerSlot: 1, demand: 1, remaining: 100 * time.Second}, taskProgress{slots: shared, gpusPerSlot: 1, demand: 1, remaining: 30 * time.Second})
	now := simStart.Add(10 * time.Second)
	s.setSlots(all[0], shared)
	s.updateRates(now, all[0])
	got := finishTimes(s, 2)
	near(t, "neighbour's finish time", got[2], 50)     // 10 s alone, 20 s of work at a half
	near(t, "resized task's finish time", got[1], 120) // 10 s, 40 s at a half, 70 s
}
