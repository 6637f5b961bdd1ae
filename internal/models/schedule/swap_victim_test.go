package schedule

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestEvictionCostFollowsWhereTheWeightsGo(t *testing.T) {
	w := playing(t, "a sleeps disk gpu=60; b sleeps gpu=60", "worker 1 awake=a asleep=b; ask a 1 then=5s; over 1 then=10s")
	e := w.s.engine(1, "a")
	e.model.times.FirstSleep = 6 * time.Second
	asVictim := func() victim {
		v, _ := w.s.asVictim(e, w.demandOf("b"), &wakeup{engine: w.s.engine(1, "b")})
		return v
	}
	unittest.Equal(t, "a first sleep", asVictim().evictionTime, 6*time.Second)
	e.hasCopy = true
	unittest.Equal(t, "a later one", asVictim().evictionTime, time.Second)
	e.deniedCopy = true
	if v := asVictim(); v.evictionTime != cost.DiscardTime || v.reluctance == 0 || !v.mustDrain {
		t.Errorf("got %+v, want a quick discard that other victims precede", v)
	}
}

func TestLongAnswerIsNotAwaitedBesideAnIdleEngine(t *testing.T) {
	for _, think := range []string{"think sleeps disk", "think"} {
		w := playing(t, "chat sleeps disk; "+think+"; code sleeps disk", "worker 1 ram=16 awake=chat; ask think 1 then=15s; over 1")
		for id := 2; id < 60; id++ {
			w.play(t, fmt.Sprintf("ask chat %d then=1s; over %[1]d then=1s", id))
		}
		unittest.Contains(t, think, w.play(t, "ask think 100 then=2s; ask code 101 then=40s"), "discard chat")
	}
}

func TestStartThatRequestsWaitForIsLeftToFinish(t *testing.T) {
	for _, a := range []string{"a gpu=60", "a gpu=60 external"} {
		w := playing(t, a+"; b gpu=60", "worker 1 fake; ask a 1")
		d := w.demandOf("b")
		v, _ := w.s.asVictim(w.s.engine(1, "a"), d, &wakeup{engine: w.s.newEngine(w.s.worker(1).allGPUs(), d.model, nil), duration: time.Minute})
		if wait := v.availableAt.Sub(w.now); wait < time.Minute {
			t.Errorf("%s is preempted by another start after %s", a, wait)
		}
	}
}

func TestSecondReplicaIsStoppedBeforeAnOnlyOne(t *testing.T) {
	w := playing(t, "a sleeps copies=2; b sleeps", "worker 1 awake=a asleep=b; worker 2 awake=a; ask a 1 2 3; over 1 2 3")
	unittest.Equal(t, "order", w.s.engine(1, "a").keepPriority(w.now) < w.s.engine(1, "b").keepPriority(w.now), true)
}

func TestPauseWaitsForPrefill(t *testing.T) {
	w := playing(t, "a pauses; b pauses", "worker 1 awake=a; ask a 1")
	e := w.s.engine(1, "a")
	awake, paused := e.countEngines()
	unittest.Equal(t, "awake and paused", []int{awake, paused}, []int{1, 0})
	unittest.Equal(t, "time slice", e.timeSliceEnd(w.now, w.demandOf("b"), time.Millisecond), w.now.Add(prefillTimeSlice))
	unittest.Equal(t, "next look at the buffers", e.nextBufferCheckAt(w.now, time.Second), w.now.Add(3*ReportEvery))

	w.play(t, "ask a 2 prompt=10000 then=1s; tokens 2 1")
	recomputed := e.minTimeSliceForPrefill(w.now)
	e.offloadMiB = 1024
	unittest.Equal(t, "with a cache in host memory", e.minTimeSliceForPrefill(w.now), recomputed/2)
	w.s.sleep(e, event.Because(event.Operator, "test"))
	unittest.Equal(t, "slices without a token", []int{w.s.requests[1].timeSlicesWithoutToken, w.s.requests[2].timeSlicesWithoutToken}, []int{1, 0})
}
