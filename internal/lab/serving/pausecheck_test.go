package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPauseNeedsAVerdict(t *testing.T) {
	cl, e, other, _ := twoStarts(ClusterConfig{})
	runUntil := func(done func() bool) {
		for !done() {
			cl.now = cl.events.next()
			cl.handleEvent(cl.events.pop())
		}
	}
	change := func(to schedule.State, toDisk bool) {
		cl.startTransition(schedule.SetEngineState{Worker: 1, EngineName: engineName(0), State: to, ToDisk: toDisk})
		runUntil(e.Settled)
	}
	pausesInTheEnd := func() bool {
		runUntil(func() bool { return cl.events.next() == 0 })
		return cl.status(e).CanSleepMidRequest
	}
	times := cl.costs.times(e.spec)
	unittest.Equal(t, "it pauses after its start", pausesInTheEnd(), false)
	change(schedule.Asleep, true)
	change(schedule.Awake, false)
	unittest.Equal(t, "it pauses after a rest on disk", pausesInTheEnd(), false)

	change(schedule.Asleep, false)
	unittest.Equal(t, "the first sleep", cl.status(e).Took, times.FirstSleep+trialBeginTime)
	change(schedule.Awake, false)
	change(schedule.Asleep, false)
	unittest.Equal(t, "it pauses after a sleep that came before the verdict", pausesInTheEnd(), false)

	change(schedule.Awake, false)
	unittest.Equal(t, "it pauses after a whole trial", pausesInTheEnd(), true)
	unittest.Equal(t, "another model pauses", cl.mayPause(other), false)
	change(schedule.Asleep, false)
	unittest.Equal(t, "a later sleep", cl.status(e).Took, times.Sleep)
}
