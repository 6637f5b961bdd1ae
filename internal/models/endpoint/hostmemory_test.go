package endpoint

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// addLimitedWorker adds a worker with one engine of 100 MiB, under a limit that allows 1,000.
func addLimitedWorker(e *Endpoint, limitID string, limitFreeMiB, machineFreeMiB int64) *workerLink {
	l := &workerLink{e: e, Task: Task{Host: "node"}, registered: true, report: protocol.Report{
		MemoryLimitID: limitID, HostMiB: 1000, Engines: []protocol.Status{awake()},
		HostFreeMiB: min(limitFreeMiB, machineFreeMiB), LimitFreeMiB: limitFreeMiB, MachineFreeMiB: machineFreeMiB,
	}}
	e.workers[work.TaskID(len(e.workers)+1)] = l
	return l
}

func hostMemoryOf(l *workerLink) [2]int64 {
	own, machine := l.measureHostMemory()
	return [2]int64{own, machine}
}

func TestEachLimitHasItsOwnFreeMemory(t *testing.T) {
	for name, c := range map[string]struct {
		neighboursLimit string
		machineFreeMiB  int64
		own, neighbour  [2]int64
	}{
		"a full pod leaves its neighbour alone": {"b", 5000, [2]int64{900, 5200}, [2]int64{101, 5200}},
		"pods share what their node has":        {"b", 300, [2]int64{500, 500}, [2]int64{101, 500}},
		"one container is the whole machine":    {"a", 5000, [2]int64{1000, 1000}, [2]int64{201, 201}},
	} {
		e := New(Options{})
		own, neighbour := addLimitedWorker(e, "a", 800, c.machineFreeMiB), addLimitedWorker(e, c.neighboursLimit, 1, c.machineFreeMiB)
		unittest.Equal(t, name, hostMemoryOf(own), c.own)
		unittest.Equal(t, name+": the neighbour", hostMemoryOf(neighbour), c.neighbour)
	}
}

func TestFilesThatALoadMappedAreNotMissedAfterwards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Options{})
		loader, neighbour := addLimitedWorker(e, "a", 500, 5000), addLimitedWorker(e, "a", 500, 5000)
		report := func(l *workerLink, freeMiB int64, changingTo phase.State) int64 {
			before, engine := l.report, awake()
			engine.ChangingTo, engine.OnDisk = changingTo, changingTo != ""
			l.report.HostFreeMiB, l.report.LimitFreeMiB, l.report.Engines = freeMiB, freeMiB, []protocol.Status{engine}
			l.noteLoads(before)
			return hostMemoryOf(l)[0]
		}
		unittest.Equal(t, "at rest", []int64{report(loader, 500, ""), report(neighbour, 500, "")}, []int64{700, 700})
		unittest.Equal(t, "during a reload", []int64{report(loader, 200, phase.Awake), report(neighbour, 200, "")}, []int64{700, 700})
		time.Sleep(time.Minute)
		unittest.Equal(t, "just after it", []int64{report(loader, 200, ""), report(neighbour, 200, "")}, []int64{700, 700})
		unittest.Equal(t, "measured again", report(loader, 300, ""), 500)
		time.Sleep(remeasuredWithin)
		unittest.Equal(t, "another program took it", report(neighbour, 200, ""), 400)
	})
}
