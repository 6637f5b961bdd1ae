package endpoint

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestEngineFinishesTheRequestsOfAnEarlierLeader(t *testing.T) {
	for _, engine := range []string{"m", "removed"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testModel("m"), testModel("other"))
			f.request("other")
			status := awake()
			status.ReplicaName = engine
			for _, status.Inherited = range []int{2, 1} {
				f.report(status)
				time.Sleep(time.Minute)
				unittest.Equal(t, "busy engine", f.desired().Engines[0].ReplicaName+" "+string(f.desired().Engines[0].State), engine+" awake")
			}
			status.Inherited = 0
			f.report(status)
			f.report()
			unittest.Equal(t, "next engine", f.desired().Engines[0].ReplicaName, "other")
		})
	}
}

func TestPausedRequestOfAnEarlierLeaderWakesItsEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testModel("m"))
		f.request("m").Finish()
		status := awake()
		status.State, status.CanSleep, status.CanSleepMidRequest, status.Inherited = phase.Asleep, true, true, 1
		f.report(status)
		unittest.Equal(t, "state", f.desired().Engines[0].State, phase.Awake)
		unittest.Equal(t, "running", f.status("m").Running, 1)
	})
}
