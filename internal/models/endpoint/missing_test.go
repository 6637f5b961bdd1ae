package endpoint

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// newRemoteFixture returns a fixture, and a switch that cuts off all its workers.
func newRemoteFixture(t *testing.T) (*fixture, *atomic.Bool) {
	f, cutOff := newFixture(t, testModel("m")), new(atomic.Bool)
	f.runInLoopAndWait(func() {
		start := f.pool.onSubmit
		f.pool.onSubmit = func(task *Task) error { task.Host = "node"; return start(task) }
		f.Pinger = func(runner.ID) func(context.Context) error {
			return func(ctx context.Context) error {
				if !cutOff.Load() {
					return nil
				}
				<-ctx.Done()
				return errors.New("i/o timeout")
			}
		}
	})
	t.Cleanup(func() { time.Sleep(time.Minute) }) // The last pings end.
	return f, cutOff
}

// tasksAfter lists the workers' tasks after some time.
func (f *fixture) tasksAfter(d time.Duration) (ids []uint64) {
	time.Sleep(d)
	synctest.Wait()
	tasks, _ := f.pool.Tasks()
	for _, task := range tasks {
		ids = append(ids, task.ID.Task)
	}
	return ids
}

func (f *fixture) loseNode() {
	f.runInLoopAndWait(func() { f.pool.tasks[0].NodeLost = true; f.syncWorkers() })
}

func TestMissingWorkerIsReplacedAndMayReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, cutOff := newRemoteFixture(t)
		f.serveOne()
		cutOff.Store(true)
		unittest.Equal(t, "after a short silence", f.tasksAfter(4*time.Second), []uint64{1})
		unittest.Equal(t, "after a long one", f.tasksAfter(4*time.Second), []uint64{1, 2})
		unittest.Equal(t, "avoided hosts", f.pool.last.AvoidHosts, []string{"node"})
		next := f.request("m")
		unittest.Equal(t, "the next request's engine", outcome(next), "")
		unittest.Contains(t, "reason", f.status("m").Reason, "its worker on node (task 1) is unreachable: i/o timeout")

		cutOff.Store(false)
		f.report(awake())
		f.report(awake())
		unittest.Equal(t, "its engine after the return", outcome(next), "http://127.0.0.1:1")
		unittest.Equal(t, "reason after the return", f.status("m").Reason, "")
	})
}

func TestMissingWorkerIsCancelledOnlyOnAHealthyNode(t *testing.T) {
	for nodeLost, want := range map[bool][]uint64{false: {2}, true: {1, 2}} {
		synctest.Test(t, func(t *testing.T) {
			f, cutOff := newRemoteFixture(t)
			f.serveOne()
			cutOff.Store(true)
			time.Sleep(50 * time.Second)
			if nodeLost {
				f.loseNode()
			}
			unittest.Equal(t, "tasks", f.tasksAfter(missingTimeout), want)
		})
	}
}

func TestBlockedNetworkTakesNoFurtherGPUs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, cutOff := newRemoteFixture(t)
		cutOff.Store(true)
		f.request("m")
		unittest.Equal(t, "tasks", f.tasksAfter(3*time.Minute), []uint64{1})
		unittest.Contains(t, "reason", f.status("m").Reason, "NetworkPolicies")
		f.loseNode()
		unittest.Equal(t, "tasks once its node is lost", f.tasksAfter(5*time.Second), []uint64{1, 2})
	})
}

func TestWorkerOfSilentKubeletServesUntilItHasASuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := newRemoteFixture(t)
		f.serveOne()
		f.loseNode()
		unittest.Equal(t, "tasks", f.tasksAfter(15*time.Second), []uint64{1, 2})
		unittest.Equal(t, "engine", outcome(f.request("m")), "http://127.0.0.1:1")
	})
}

func TestSecondMinimumCopyAvoidsTheHostOfTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := newRemoteFixture(t)
		m := testModel("m")
		m.MinCopies, m.Copies = 2, 2
		f.ReplaceModels(resolvetest.Complete(m))
		unittest.Equal(t, "tasks", f.tasksAfter(time.Minute), []uint64{1, 2})
		unittest.Equal(t, "avoided hosts", f.pool.last.AvoidHosts, []string{"node"})
	})
}
