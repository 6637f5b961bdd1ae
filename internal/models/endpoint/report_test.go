package endpoint

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhatAStartTellsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told []string
		m := testModel("m")
		m.Memory.CanSetKVSize, m.UpstreamName = true, "upstream"
		m.OnMemoryLearned = func(l LearnedMemory) { told = append(told, l.CannotSleep) }
		f := newFixture(t, m)
		f.OnTransition = func(c event.Transition) { told = append(told, c.Phase.String()) }
		f.OnTried = func(c event.RevisionTried) { told = append(told, "tried"+c.Failure) }
		f.OnDownloaded = func(string) { told = append(told, "downloaded") }
		f.request("m")
		f.report()
		f.report() // The start has not begun, which must not look like a restart.
		s := awake()
		s.CannotSleep = "garbage"
		f.report(s)
		f.report(s)
		unittest.Equal(t, "calls", told, []string{"starting", "downloaded", "awake", "tried", "garbage"})
		unittest.Equal(t, "the engine's name for it", f.AwakeEngines("m")[0].UpstreamName, "upstream")
	})
}

func TestSliceIsTooSmallOnceNoRemedyIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, tooSmall := testModel("m"), int64(0)
		m.OnMemoryLearned = func(l LearnedMemory) { tooSmall = l.OOMDeviceMiB }
		f := newFixture(t, m)
		f.request("m")
		f.report()
		f.report(protocol.Status{ReplicaName: "m", State: phase.Cold, Failure: "CUDA out of memory", OutOfMemory: true})
		unittest.Equal(t, "slice", tooSmall, 40000)
	})
}

func TestMachineCapacityIsFreePlusHeldMemory(t *testing.T) {
	e := New(Options{})
	for id, host := range map[work.TaskID]string{1: "a", 2: "a", 3: "b"} {
		e.workers[id] = &workerLink{e: e, Task: Task{Host: host}, report: protocol.Report{HostFreeMiB: 1000, MemoryLimitID: fmt.Sprint(id), Engines: []protocol.Status{awake()}}}
	}
	l, neighbour := e.workers[1], e.workers[2]
	unittest.Equal(t, "at rest", e.refreshMachineCapacity(l), 1200)
	l.report.HostFreeMiB, neighbour.report.Engines[0].ChangingTo = 500, phase.Asleep
	unittest.Equal(t, "while a copy is made", e.refreshMachineCapacity(l), 1200)
	l.report.HostFreeMiB = 0
	unittest.Equal(t, "unknown", e.refreshMachineCapacity(l), 0)
	for _, e.HostMiBOverride = range []int64{0, 100} {
		unittest.Equal(t, "one limit for the host", l.memoryLimitKey() == neighbour.memoryLimitKey(), e.HostMiBOverride > 0)
	}
	l.report.HostFreeMiB, neighbour.report.Engines[0].ChangingTo = 1000, ""
	unittest.Equal(t, "the planner's figure with an override", l.measureCapacity().machineMiB, 100)
}

func TestOlderWorkersAreNotAskedForWhatTheyLack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"), testModel("docker"))
		ticket := f.serveOne()
		f.runInLoopAndWait(func() {
			l := f.workers[1]
			l.report.ProtocolVersion = 2
			unittest.Equal(t, "without a wrapped engine", l.describe(nil).OnlyModels, nil)
			f.models["docker"].Wrapped = true
			unittest.Equal(t, "with one", l.describe(nil).OnlyModels, []string{"m"})
			l.report.ProtocolVersion, f.models["m"].Memory.CanSleep = 0, true
			unittest.Equal(t, "sleeps as its kind does", l.engineEvent(awake()).CanSleep, true)
			_, err := ticket.loadAdapter(l.slots["m"], awake())
			unittest.Contains(t, "adapter", err, "runs an older gpupool")
		})
	})
}

func TestRestartedServerWaitsOnlyForSilentWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.request("m")
		for _, want := range []time.Duration{2 * time.Second, 0} {
			began := time.Now()
			f.AwaitWorkers()
			unittest.Equal(t, "wait", time.Since(began), want)
			f.report()
		}
	})
}

func TestSuspendedStartIsShownAsStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.request("m")
		f.report(protocol.Status{ReplicaName: "m", State: phase.Asleep, StartSuspended: true})
		unittest.Equal(t, "state", f.status("m").State, "cold")
	})
}

func TestWorkersBeforeVersion4IgnoreTexts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne()
		unittest.Equal(t, "current", f.WorkerIgnoringTexts("m"), 0)
		f.runInLoopAndWait(func() { f.workers[1].report.ProtocolVersion = 3 })
		unittest.Equal(t, "older", f.WorkerIgnoringTexts("m"), 1)
		unittest.Equal(t, "unknown model", f.WorkerIgnoringTexts("x"), 0)
	})
}

func TestOldWorkerIsNamedIfANewOneWouldRecover(t *testing.T) {
	status := protocol.Status{Failure: "RuntimeError: Could not find nvcc"}
	l := &workerLink{}
	l.ID.Task = 7
	unittest.Contains(t, "an old worker", l.explainFailure(status), "task 7, is of an earlier release")
	unittest.Contains(t, "the remedy", l.explainFailure(status), "gpus drain GPU --wait")
	unittest.Equal(t, "another failure", l.explainFailure(protocol.Status{Failure: "killed"}), "killed")
	l.report.RecoversStarts = true
	unittest.Equal(t, "a new worker", l.explainFailure(status), status.Failure)
}

func TestWaitForAnEngineHasItsTrueReason(t *testing.T) {
	for want, status := range map[string]protocol.Status{
		"listen on $PORT":              {State: phase.Cold},
		"its engine to wake":           {State: phase.Asleep},
		"reload its weights from disk": {State: phase.Asleep, OnDisk: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testModel("m"))
			f.request("m")
			status.ReplicaName, status.ChangingTo = "m", phase.Awake
			f.report(status)
			unittest.Contains(t, "reason", f.status("m").Reason, want)
		})
	}
}
