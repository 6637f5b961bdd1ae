package schedule

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// startedWorld has one worker, on which the model "m" has begun to start for request 1.
func startedWorld() *world {
	w := newWorld(Config{NoPrewarm: true, Autoscaled: true})
	w.setModels([]truth{parseModel([]string{"m", "sleeps"})})
	w.addWorker(WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10})
	w.ask(1, "m", 0)
	return w
}

func TestLateAndRepeatedEventsAreIgnored(t *testing.T) {
	w := startedWorld()
	again := RequestArrived{Request: 1, Model: "m"}
	for _, ev := range []Event{again, again, again, TokensGenerated{Request: 9, Tokens: 1}, RequestFinished{9}, WorkerExited{Worker: 9}, EngineObserved{Worker: 9}, EngineObserved{Worker: 1, EngineName: "x", State: Cold}} {
		unittest.Equal(t, fmt.Sprintf("commands after %#v", ev), len(w.s.Step(w.now, ev)), 0)
	}
	memory, _ := w.s.Memory("removed")
	unittest.Equal(t, "memory of an unknown model", memory, cost.Model{})
}

func TestSleepOnRequestSparesBusyEngines(t *testing.T) {
	w := startedWorld()
	spent, _ := w.s.StartProgress(w.now.Add(time.Second), 1, "m")
	unittest.Equal(t, "time spent starting", spent, time.Second)
	w.wait(time.Minute)
	w.step(SleepModel{Model: "m"})
	unittest.Equal(t, "busy", w.s.Ledgers()[0].Engines[0].Desired, Awake)
	w.over(1)
	w.step(SleepModel{Model: "m"})
	unittest.Equal(t, "idle", w.s.Ledgers()[0].Engines[0].Desired, Asleep)
	unittest.Contains(t, "invariants", w.err, "")
}

func TestAdoptedEngineOfRemovedModelIsStopped(t *testing.T) {
	for _, changes := range []State{"", Cold} {
		commands := New(Config{Autoscaled: true}).Step(epoch, WorkerUpdated{ID: 1, Engines: []EngineObserved{{EngineName: "removed", State: Awake, ChangingTo: changes}}})
		unittest.Equal(t, "stopped", slices.Contains(commands, Command(SetEngineState{Worker: 1, EngineName: "removed", State: Cold, DeviceCount: 1})), true)
	}
}

func TestSuspendedStartIsCountedOnce(t *testing.T) {
	w := startedWorld()
	w.wait(6 * time.Second)
	w.step(Tick{})
	w.s.sleep(w.s.engine(1, "m"), because(Operator, "test"))
	for _, c := range slices.Clone(w.s.out) {
		w.apply(c)
	}
	w.wait(time.Minute)
	unittest.Equal(t, "learned start time", w.s.models["m"].times.Start, 10*time.Second)
}

func TestAdoptedEngineContinuesItsChange(t *testing.T) {
	for _, c := range []struct {
		ev   EngineObserved
		want phase.Phase
	}{
		{EngineObserved{State: Asleep}, phase.Sleeping},
		{EngineObserved{State: Asleep, OnDisk: true}, phase.Sleeping},
		{EngineObserved{State: Awake, ChangingTo: Asleep, OnDisk: true}, phase.Discarding},
		{EngineObserved{State: Cold, ChangingTo: Awake}, phase.Starting},
		{EngineObserved{State: Awake, ChangingTo: Cold}, phase.Stopping},
		{EngineObserved{State: Awake, FirstDevice: 3, DeviceCount: 1}, phase.Serving}, // The worker has only one GPU.
	} {
		w := newWorld(Config{NoPrewarm: true, Autoscaled: true})
		w.setModels([]truth{parseModel([]string{"m", "sleeps", "disk"})})
		c.ev.EngineName, c.ev.Abilities = "m", w.models["m"].Abilities
		w.s.Step(w.now, WorkerUpdated{ID: 1, HostMiB: 16 << 10, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10, Engines: []EngineObserved{c.ev}})
		unittest.Equal(t, fmt.Sprintf("%+v", c.ev), w.s.engine(1, "m").Phase(), c.want)
		unittest.Equal(t, "on disk", w.s.engine(1, "m").onDisk(), c.ev.OnDisk)
	}
}
