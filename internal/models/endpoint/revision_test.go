package endpoint

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAdoptedEngineKeepsItsRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, m := testModel("m"), testModel("m")
		old.Launching.Launch, old.UpstreamName = "old", "old name"
		m.Launching.Launch, m.Command, m.Previous = "new", []string{"typo"}, &old
		f := newFixture(t, m)
		ticket, running := f.request("m"), awake()
		running.Launch = "old"
		f.pool.onSubmit = func(*Task) error { return nil } // Further workers stay queued.
		f.report(running)
		unittest.Equal(t, "command", f.desired().Engines[0].Command, old.Command)
		unittest.Equal(t, "engine", (<-ticket.reply).engine.UpstreamName, "old name")
		unittest.Equal(t, "revision", f.status("m").Revision.State, "rolling_out")
	})
}

func TestEngineStaysWhenSmallerGPUsJoin(t *testing.T) {
	for _, others := range [][]resolve.Model{nil, {testModel("small")}} {
		synctest.Test(t, func(t *testing.T) {
			m := testModel("m")
			f := newFixture(t, m)
			f.serveOne()
			f.runInLoopAndWait(func() { f.workers[1].GPUKind = "H100" })
			m.Scheduling.Workers.Request.Models, m.Scheduling.GPUKinds = []string{"H100"}, []string{"H100"}
			for i := range others {
				others[i].Scheduling.GPUKinds = []string{"L4", "H100"}
			}
			f.ReplaceModels(resolvetest.Complete(append(others, m)...))
			time.Sleep(20 * time.Minute)
			unittest.Equal(t, "engine", outcome(f.request("m")), "http://127.0.0.1:1")
			workers, _ := f.pool.Tasks()
			unittest.Equal(t, "workers", len(workers), 1)
		})
	}
}

// besideWideModel returns a pinned model, and one whose workers have two GPUs.
func besideWideModel() (m, wide resolve.Model) {
	m, wide = testModel("m"), testModel("wide")
	m.Scheduling.Workers.Request.GPUs, m.Launching.Launch, m.Pinned = 1, "first", true
	wide.Scheduling.Workers.Request.GPUs = 2
	return m, wide
}

func TestWorkerStaysFitWhenItsModelGoes(t *testing.T) {
	for _, isRestart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, wide := besideWideModel()
			f := newFixture(t, wide)
			f.pool.onSubmit = func(task *Task) error {
				task.Running, task.Devices = task.ID.Task == 1, []string{"a", "b"} // The pool is full after the first.
				return nil
			}
			f.request("wide").Finish()
			running := awake()
			running.Launch, running.Placement.DeviceCount = m.Launching.Launch, 1
			if !isRestart {
				f.ReplaceModels(resolvetest.Complete(m, wide))
				f.report(running)
			}
			f.ReplaceModels(resolvetest.Complete(m)) // After a restart, this comes before the worker's first report.
			f.report(running)
			time.Sleep(20 * time.Minute)
			unittest.Equal(t, "its revision is rolled out", f.status("m").Revision != nil && f.status("m").Revision.State == "rolling_out", false)
			unittest.Equal(t, "engine", outcome(f.request("m")), "http://127.0.0.1:1")
		})
	}
}

func TestModelThatShrinksDoesNotKeepItsWideWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := testModel("m")
		m.Scheduling.Workers.Request.GPUs, m.Launching.Launch = 2, "first"
		f := newFixture(t, m)
		f.serveOne().Finish()
		m.Scheduling.Workers.Request.GPUs, m.Launching.Launch = 1, "second"
		f.ReplaceModels(resolvetest.Complete(m))
		synctest.Wait()
		unittest.Equal(t, "fallbacks", len(f.fallbackClasses), 0)
	})
}
