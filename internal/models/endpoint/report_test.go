package endpoint

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhatAStartTellsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told []string
		m := testModel("m")
		m.Scheduling.Memory.CanSetKVSize, m.UpstreamName = true, "upstream"
		f := newFixture(t, m)
		f.OnLearned = func(_ *resolve.Model, l catalog.LearnedMemory) { told = append(told, l.CannotSleep) }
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
		f := newFixture(t, m)
		f.OnLearned = func(_ *resolve.Model, l catalog.LearnedMemory) { tooSmall = l.OOMDeviceMiB }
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

// The first worker is left from an earlier server. Its successors run an old gpupool only if the image has one.
func TestUnsupportedWorkerIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := testModel("m")
		m.Pinned = true
		f := newFixture(t, m)
		reportAsOld := func(id work.TaskID, submittedFor int) {
			f.runInLoopAndWait(func() {
				f.workers[id].SubmittedFor = submittedFor
				f.workers[id].applyReport(protocol.Report{ProtocolVersion: protocol.OldestVersion - 1, Engines: []protocol.Status{awake()}})
			})
			synctest.Wait()
			f.runInLoopAndWait(func() { f.syncWorkers() })
			time.Sleep(time.Minute)
			synctest.Wait()
		}
		ticket := f.request("m")
		reportAsOld(1, 0)
		unittest.Equal(t, "reasons", f.pool.cancelled, []string{"because it speaks worker protocol 3, and this release needs 4 or later"})
		unittest.Equal(t, "the request waits for the next worker", outcome(ticket), "")
		unittest.Equal(t, "workers", f.pool.submitted(), 2)

		reportAsOld(2, protocol.Version)
		unittest.Contains(t, "with an old image", outcome(ticket), "needs 4 or later: upgrade gpupool")
		unittest.Equal(t, "workers during the backoff", f.pool.submitted(), 2)
		time.Sleep(unsupportedBackoff)
		synctest.Wait()
		unittest.Equal(t, "workers after it", f.pool.submitted(), 3)
	})
}

func TestWorkerOfTheLastReleaseServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		ticket := f.request("m")
		f.runInLoopAndWait(func() {
			f.workers[1].applyReport(protocol.Report{ProtocolVersion: protocol.OldestVersion, GPUMiB: 80000, Engines: []protocol.Status{awake()}})
		})
		unittest.Equal(t, "engine", outcome(ticket), "http://127.0.0.1:1")
		unittest.Equal(t, "cancelled", f.pool.cancelled, nil)
	})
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
