package schedule

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// startedWorld has one worker, on which the model "m" has begun to start for request 1.
func startedWorld() *world {
	w := newWorld(Config{NoPrewarm: true})
	w.setModels([]truth{parseModel([]string{"m", "sleeps"})})
	w.addWorker(Worker{ID: 1, HostMiB: 1 << 20, DeviceMiB: 80 << 10, GPUMiB: 78 << 10})
	w.ask(1, "m", 0)
	return w
}

func TestLateAndRepeatedEventsAreIgnored(t *testing.T) {
	w := startedWorld()
	again := Ask{Request: 1, Model: "m"}
	for _, ev := range []Event{again, again, again, Said{Request: 9, Tokens: 1}, Over{9}, Gone{9}, Engine{Worker: 9}, Engine{Worker: 1, Model: "x", State: Cold}} {
		unittest.Equal(t, fmt.Sprintf("commands after %#v", ev), len(w.s.Step(w.now, ev)), 0)
	}
	memory, _ := w.s.Memory("removed")
	unittest.Equal(t, "memory of an unknown model", memory, cost.Model{})
}

func TestSleepOnRequestSparesBusyEngines(t *testing.T) {
	w := startedWorld()
	spent, _ := w.s.Starting(w.now.Add(time.Second), 1, "m")
	unittest.Equal(t, "time spent starting", spent, time.Second)
	w.wait(time.Minute)
	w.step(Sleep{"m"})
	unittest.Equal(t, "busy", w.s.Ledgers()[0].Engines[0].Want, Awake)
	w.over(1)
	w.step(Sleep{"m"})
	unittest.Equal(t, "idle", w.s.Ledgers()[0].Engines[0].Want, Asleep)
	unittest.Contains(t, "invariants", w.err, "")
}

func TestAdoptedEngineOfRemovedModelIsStopped(t *testing.T) {
	for _, changes := range []State{"", Cold} {
		commands := New(Config{}).Step(epoch, Worker{ID: 1, Engines: []Engine{{Model: "removed", State: Awake, Changes: changes}}})
		unittest.Equal(t, "stopped", slices.Contains(commands, Command(Run{Worker: 1, Model: "removed", State: Cold, Devices: 1})), true)
	}
}
