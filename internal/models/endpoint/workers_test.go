package endpoint

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSilentWorkerHoldsUpNeitherADrainNorARemoval(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"cordon":  func(f *fixture) { f.runInLoopAndWait(func() { f.pool.tasks[0].Cordoned = true; f.syncWorkers() }) },
		"removal": func(f *fixture) { f.ReplaceModels(nil) },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testModel("m"))
			f.request("m")
			change(f)
			time.Sleep(releaseTimeout + time.Second)
			tasks, _ := f.pool.Tasks()
			unittest.Equal(t, "worker 1 outlives the "+name, slices.ContainsFunc(tasks, func(t Task) bool { return t.ID.Task == 1 }), false)
		})
	}
}

func TestCordonedWorkerServesUntilItHasASuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne()
		f.runInLoopAndWait(func() {
			f.pool.onSubmit = func(*Task) error { return nil } // The successor stays queued.
			f.pool.tasks[0].Cordoned = true
			f.syncWorkers()
		})
		time.Sleep(15 * time.Second)
		tasks, _ := f.pool.Tasks()
		unittest.Equal(t, "workers", len(tasks), 2)
		unittest.Equal(t, "engine", outcome(f.request("m")), "http://127.0.0.1:1")
	})
}

func TestDrainIsNotShownAsANewRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.serveOne()
		f.runInLoopAndWait(func() { f.pool.tasks[0].Cordoned = true; f.syncWorkers() })
		time.Sleep(15 * time.Second)
		f.runInLoopAndWait(func() {
			f.workers[2].applyReport(protocol.Report{ProtocolVersion: protocol.Version, GPUMiB: 80000, HostMiB: 1 << 20, HostFreeMiB: 1 << 16})
		})
		time.Sleep(15 * time.Second)
		s := f.status("m")
		unittest.Equal(t, "it has a revision", s.Revision != nil, false)
		unittest.Contains(t, "reason", s.Reason, "moving off")
	})
}
