package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// askInTurn has a GPU of 24,000 MiB answer the first model, which is measured at mib, and then asks the second.
func askInTurn(first, second event.Model, mib int64) *Scheduler {
	return askInTurnWith(Config{NoPrewarm: true, Autoscaled: true}, first, second, mib)
}

func askInTurnWith(cfg Config, first, second event.Model, mib int64) *Scheduler {
	s := New(cfg)
	first.Name, second.Name = "first", "second"
	s.Step(epoch, event.ModelsChanged{All: []event.Model{first, second}})
	s.Step(epoch, event.WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 24576, UsableGPUMiB: 24000})
	s.Step(epoch, event.RequestArrived{Request: 1, Model: "first"})
	s.Step(epoch, event.EngineObserved{Worker: 1, EngineName: "first", State: phase.Awake, GPUMiB: mib})
	s.Step(epoch, event.RequestFinished{Request: 1})
	s.Step(epoch, event.RequestArrived{Request: 2, Model: "second"})
	return s
}

func gguf(mib int64) event.Model {
	return event.Model{Memory: cost.Model{SplitsLayers: true, CanSetKVSize: true, WeightsMiB: mib, ResidentMiB: mib, UserKVMiB: 500, OverheadMiB: 1000}}
}

func TestWhatTheUserSaidKeepsModelsApart(t *testing.T) {
	exclusive := gguf(1000)
	exclusive.Unloads = []string{"first"}
	for name, s := range map[string]*Scheduler{
		event.GPUMemory: askInTurn(event.Model{Memory: cost.Model{DeclaredLimitMiB: 14000}}, gguf(12000), 400),
		event.Unloads:   askInTurn(gguf(1000), exclusive, 2000),
	} {
		unittest.Equal(t, "the reason", s.engine(1, "first").reason.Code, name)
		unittest.Equal(t, name+" stops the first", s.engine(1, "first").Desired(), phase.Cold)
		unittest.Equal(t, name+" holds back the second", s.engine(1, "second") == nil, true)
		s.Step(epoch, event.EngineObserved{Worker: 1, EngineName: "first", State: phase.Cold})
		unittest.Equal(t, name+" then starts it", s.engine(1, "second") != nil, true)
	}
}

func TestSqueezedEngineStartsAgainAlone(t *testing.T) {
	s := askInTurn(gguf(8000), gguf(8000), 9000)
	unittest.Equal(t, "the neighbour at first", s.engine(1, "first").Desired(), phase.Awake)
	s.Step(epoch, event.EngineObserved{Worker: 1, EngineName: "second", State: phase.Awake, GPUMiB: 14000, PartlyOnCPU: true, Squeezed: true})
	s.Step(epoch, event.EngineObserved{Worker: 1, EngineName: "second", State: phase.Cold})
	unittest.Equal(t, "the neighbour", s.engine(1, "first").Desired(), phase.Cold)
	unittest.Equal(t, "learned size", s.models["second"].measuredMiB, 0)
}

func TestMeasurementBelowTheWeightsIsNoSize(t *testing.T) {
	unittest.Equal(t, "learned size", askInTurn(gguf(8000), gguf(8000), 500).models["first"].measuredMiB, 0)
}

func TestUnlikeGPUsAreBookedInProportion(t *testing.T) {
	w := &worker{devices: make([]*device, 2), WorkerUpdated: event.WorkerUpdated{UsableGPUMiB: 12000, UsableByDevice: []int64{24000, 12000}}}
	for first, want := range []int64{5000, 10000} {
		unittest.Equal(t, "booked", defaultEngine(slot{w, first, 1}, newModel(gguf(8500))).awakeMiB, want)
	}
}

func TestOutOfMemoryBesideAPinnedModelAllowsMoreRoomBesideOne(t *testing.T) {
	s := askInTurn(event.Model{Pinned: true}, event.Model{}, 2000)
	s.Step(epoch, event.EngineObserved{Worker: 1, EngineName: "second", State: phase.Cold, Failure: "CUDA", OutOfMemory: true})
	unittest.Equal(t, "it starts in the same room", s.engine(1, "second") != nil, false)
	s.Step(epoch, event.WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 96000, UsableGPUMiB: 94000})
	unittest.Equal(t, "it starts in more", s.engine(1, "second") != nil, true)
}

func TestFreeGPUIsTriedBeforeAStop(t *testing.T) {
	for want, answer := range map[phase.State]event.Event{
		phase.Awake: event.WorkerUpdated{ID: 2, HostMiB: 1 << 20, DeviceMiB: 24576, UsableGPUMiB: 24000},
		phase.Cold:  event.ClassBlocked{Blocked: true},
	} {
		s := askInTurnWith(Config{NoPrewarm: true}, gguf(17000), gguf(17000), 18000)
		s.Step(epoch, answer)
		unittest.Equal(t, "the first", s.engine(1, "first").Desired(), want)
		unittest.Equal(t, "the second has a GPU", s.engine(2, "second") != nil, want == phase.Awake)
	}
}
