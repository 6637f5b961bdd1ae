package endpoint

import (
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLoaderIsTriedForOneWake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := testModel("m")
		m.Scheduling.Memory.WeightsMiB = 100
		f := newFixture(t, m)
		f.Load(f.Catalogue().Find("m", ""))
		f.report()
		running := awake()
		running.CanSleep, running.CanRestOnDisk = true, true
		f.report(running)
		unittest.Equal(t, "on an earlier worker", f.TryLoader("m", "auto"), false)

		running.CanTryLoader = true
		f.report(running)
		unittest.Equal(t, "accepted", f.TryLoader("m", "auto"), true)
		resting := running
		resting.State, resting.OnDisk = phase.Asleep, true
		f.report(resting)
		f.Load(f.Catalogue().Find("m", ""))
		unittest.Equal(t, "loader of the wake", f.desired().Engines[0].TryLoader, "auto")
		f.report(running)
		f.SleepToDisk("m")
		unittest.Equal(t, "loader of the next", f.desired().Engines[0].TryLoader, "")
	})
}
