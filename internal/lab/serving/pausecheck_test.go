package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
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
	change := func(to phase.State, toDisk bool) {
		cl.startTransition(event.SetEngineState{Worker: 1, EngineName: engineName(0), State: to, ToDisk: toDisk})
		runUntil(e.Settled)
	}
	pausesInTheEnd := func() bool {
		runUntil(func() bool { return cl.events.next() == 0 })
		return cl.status(e).CanSleepMidRequest
	}
	times := cl.costs.times(e.spec)
	unittest.Equal(t, "it pauses after its start", pausesInTheEnd(), false)
	change(phase.Asleep, true)
	change(phase.Awake, false)
	unittest.Equal(t, "it pauses after a rest on disk", pausesInTheEnd(), false)

	change(phase.Asleep, false)
	unittest.Equal(t, "the first sleep", cl.status(e).Took, times.FirstSleep+trialBeginTime)
	change(phase.Awake, false)
	change(phase.Asleep, false)
	unittest.Equal(t, "it pauses after a sleep that came before the verdict", pausesInTheEnd(), false)

	change(phase.Awake, false)
	unittest.Equal(t, "it pauses after a whole trial", pausesInTheEnd(), true)
	unittest.Equal(t, "another model pauses", cl.mayPause(other), false)
	change(phase.Asleep, false)
	unittest.Equal(t, "a later sleep", cl.status(e).Took, times.Sleep)
}
