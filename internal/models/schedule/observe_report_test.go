package schedule

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFailedSleepIsTheReasonForTheStop(t *testing.T) {
	w := startedWorld()
	w.wait(time.Minute)
	w.over(1)
	w.step(event.SleepModel{Model: "m"})
	commands := w.s.Step(w.now, event.EngineObserved{Worker: 1, EngineName: "m", State: phase.Cold, SwitchFailure: "CUDA error"})
	unittest.Equal(t, "reported", slices.Contains(commands, event.Command(event.Transition{Worker: 1, EngineName: "m", Phase: phase.Stopped, Reason: event.Because(event.Failed, "CUDA error")})), true)
	unittest.Equal(t, "failures of the model", w.s.models["m"].failures, 0)
}

func TestGrowthAfterAStartUsesTheHeadroom(t *testing.T) {
	w := startedWorld()
	for _, c := range []struct{ measured, booked int64 }{{76000, 76000}, {77500, 76000}, {79872, 77876}} {
		w.s.Step(w.now, event.EngineObserved{Worker: 1, EngineName: "m", State: phase.Awake, SizedItself: true, GPUMiB: c.measured})
		unittest.Equal(t, "footprint", w.s.engine(1, "m").awakeFootprint(), c.booked)
	}
}

func TestNoStartWhileOthersHoldTheGPU(t *testing.T) {
	s := New(Config{Autoscaled: true})
	s.Step(epoch, event.ModelsChanged{All: []event.Model{{Name: "m", Memory: cost.Model{CanSetKVSize: true, WeightsMiB: 15000, LeastMiB: 16000}}}})
	s.Step(epoch, event.RequestArrived{Request: 1, Model: "m"})
	for _, usableMiB := range []int64{4800, 78 << 10} {
		s.Step(epoch, event.WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: usableMiB})
		unittest.Equal(t, "started", s.engine(1, "m") != nil, usableMiB > 16000)
	}
}

func TestLongestContextStartsBesideASleeper(t *testing.T) {
	w := &worker{WorkerUpdated: event.WorkerUpdated{DeviceMiB: 24564, UsableGPUMiB: cost.Usable(24564 - 346)}}
	m := cost.Model{CanSetKVSize: true, WeightsMiB: 15622, KVBytesPerToken: 144 << 10, ContextTokens: 18432}
	e := defaultEngine(slot{worker: w}, newModel(event.Model{Memory: m}))
	unittest.Equal(t, "memory left", w.capacity()-e.awakeMiB, m.AsleepMiB())
	e.setKVCacheSize(1)
	unittest.Equal(t, "smallest KV cache", e.kvMiB, m.RequiredKVMiB())
}

func TestFirstStartMayUseTheHeadroomThatTheDriverTook(t *testing.T) {
	const deviceMiB = 24564
	for name, c := range map[string]struct {
		takenMiB, failedInMiB int64
		fits                  bool
	}{
		"beside the driver":      {takenMiB: 346, fits: true},
		"beside another program": {takenMiB: 4000},
		"after a failure":        {takenMiB: 346, failedInMiB: 1000},
	} {
		w := &worker{WorkerUpdated: event.WorkerUpdated{DeviceMiB: deviceMiB, UsableGPUMiB: cost.Usable(deviceMiB - c.takenMiB)}}
		m := newModel(event.Model{Memory: cost.Model{CanSetKVSize: true, WeightsMiB: 4000, UserKVMiB: 1000}})
		m.failedInMiB = c.failedInMiB
		e := defaultEngine(slot{worker: w}, m)
		roomMiB := e.plannedSize().AwakeMiB - 300
		e.shrinkTo(roomMiB)
		unittest.Equal(t, name, e.awakeMiB <= roomMiB, c.fits)
	}
}

func TestPreemptionIsTheReasonForItsWorkersStops(t *testing.T) {
	w := playing(t, "a sleeps; b sleeps", "worker 1 awake=a asleep=b; ask a 1; leave 1 in=30s")
	for _, e := range slices.Clone(w.s.worker(1).engines) {
		w.s.Step(w.now, event.EngineObserved{Worker: 1, EngineName: e.name, State: phase.Cold})
		unittest.Equal(t, e.name, e.reason.Code, event.Reclaimed)
	}
}
