package control

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyWhatWasLostMayBeRegained(t *testing.T) {
	for how, c := range map[string]struct {
		ev   event.Event
		want int
	}{
		"lost":      {nil, 1000},
		"preempted": {event.WorkerPreempted{Worker: 1}, 0},
		"cancelled": {nil, 0},
		"reclaimed": {event.DrainWorker{Worker: 1}, 0},
	} {
		p := newSharedPool(nil)
		p.serveOne()
		p.dismissed = how == "preempted" || how == "cancelled"
		p.step(c.ev, event.WorkerExited{Worker: 1})
		unittest.Equal(t, how, p.floors[""].HadMilli, c.want)
		unittest.Equal(t, how+", after a restart", newSharedPool(p.floors).floors[""].HadMilli, c.want)
	}
}

func TestFailingSuccessorLosesItsRights(t *testing.T) {
	p := newSharedPool(nil)
	p.serveOne()
	p.step(event.WorkerUpdated{ID: 1, Class: "1", HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10, Cordoned: true})
	unittest.Equal(t, "cordoned", p.floors[""].ReplacedWorkers, []work.TaskID{1})
	unittest.Equal(t, "what it may regain", p.floors[""].HadMilli, 1000)

	p.workers = append(p.workers, Worker{ID: 2, Class: "1", Failed: true})
	p.c.Submitted(p.now, "1", nil)
	p.step(nil)
	unittest.Equal(t, "during the backoff", p.floors[""].ReplacedWorkers, nil)
	p.now = p.now.Add(SubmitBackoff)
	p.step(nil)
	unittest.Equal(t, "at the next attempt", p.floors[""].ReplacedWorkers, []work.TaskID{1})
	unittest.Equal(t, "what that may preempt for", p.floors[""].HadMilli, 0)
}

func TestSuccessorDoesNotWaitForAWorkerOnABrokenGPUToEnd(t *testing.T) {
	p := newSharedPool(nil)
	p.serveOne()
	p.workers = []Worker{{ID: 1, Class: "1", Starting: true, Missing: true}}
	p.c.PoolChanged()
	p.step(event.WorkerExited{Worker: 1})
	unittest.Equal(t, "at once", p.calls, []string{"submit 1"})
	p.workers = []Worker{{ID: 1, Class: "1"}, {ID: 2, Class: "1", Starting: true}}
	p.c.Submitted(p.now, "1", nil)
	p.step(nil)
	unittest.Equal(t, "once it is requeued", p.calls, []string{"submit 1", "cancel 1"})
}
