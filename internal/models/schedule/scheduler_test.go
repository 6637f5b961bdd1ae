package schedule

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// startedWorld has one worker, on which the model "m" has begun to start for request 1.
func startedWorld() *world {
	w := newWorld(Config{NoPrewarm: true, Autoscaled: true})
	w.setModels([]truth{parseModel([]string{"m", "sleeps"})})
	w.addWorker(event.WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10})
	w.ask(1, "m", 0)
	return w
}

func TestLateAndRepeatedEventsAreIgnored(t *testing.T) {
	w := startedWorld()
	again := event.RequestArrived{Request: 1, Model: "m"}
	for _, ev := range []event.Event{again, again, again, event.TokensGenerated{Request: 9, Tokens: 1}, event.RequestFinished{Request: 9}, event.WorkerExited{Worker: 9}, event.EngineObserved{Worker: 9}, event.EngineObserved{Worker: 1, EngineName: "x", State: phase.Cold}} {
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
	w.step(event.SleepModel{Model: "m"})
	unittest.Equal(t, "busy", w.s.Ledgers()[0].Engines[0].Desired, phase.Awake)
	w.over(1)
	w.step(event.SleepModel{Model: "m"})
	unittest.Equal(t, "idle", w.s.Ledgers()[0].Engines[0].Desired, phase.Asleep)
	unittest.Contains(t, "invariants", w.err, "")
}

func TestAdoptedEngineOfRemovedModelIsStopped(t *testing.T) {
	for _, changes := range []phase.State{"", phase.Cold} {
		commands := New(Config{Autoscaled: true}).Step(epoch, event.WorkerUpdated{ID: 1, Engines: []event.EngineObserved{{EngineName: "removed", State: phase.Awake, ChangingTo: changes}}})
		unittest.Equal(t, "stopped", slices.Contains(commands, event.Command(event.SetEngineState{Worker: 1, EngineName: "removed", State: phase.Cold, DeviceCount: 1})), true)
	}
}

func TestSuspendedStartIsCountedOnce(t *testing.T) {
	w := startedWorld()
	w.wait(6 * time.Second)
	w.step(event.Tick{})
	w.s.sleep(w.s.engine(1, "m"), event.Because(event.Operator, "test"))
	for _, c := range slices.Clone(w.s.out) {
		w.apply(c)
	}
	w.wait(time.Minute)
	unittest.Equal(t, "learned start time", w.s.models["m"].times.Start, 10*time.Second)
}

func TestAdoptedEngineContinuesItsChange(t *testing.T) {
	for _, c := range []struct {
		ev   event.EngineObserved
		want phase.Phase
	}{
		{event.EngineObserved{State: phase.Asleep}, phase.Sleeping},
		{event.EngineObserved{State: phase.Asleep, OnDisk: true}, phase.Sleeping},
		{event.EngineObserved{State: phase.Awake, ChangingTo: phase.Asleep, OnDisk: true}, phase.Discarding},
		{event.EngineObserved{State: phase.Cold, ChangingTo: phase.Awake}, phase.Starting},
		{event.EngineObserved{State: phase.Awake, ChangingTo: phase.Cold}, phase.Stopping},
		{event.EngineObserved{State: phase.Awake, FirstDevice: 3, DeviceCount: 1}, phase.Serving}, // The worker has only one GPU.
	} {
		w := newWorld(Config{NoPrewarm: true, Autoscaled: true})
		w.setModels([]truth{parseModel([]string{"m", "sleeps", "disk"})})
		c.ev.EngineName, c.ev.Abilities = "m", w.models["m"].Abilities
		w.s.Step(w.now, event.WorkerUpdated{ID: 1, HostMiB: 16 << 10, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10, Engines: []event.EngineObserved{c.ev}})
		unittest.Equal(t, fmt.Sprintf("%+v", c.ev), w.s.engine(1, "m").Phase(), c.want)
		unittest.Equal(t, "on disk", w.s.engine(1, "m").onDisk(), c.ev.OnDisk)
	}
}
