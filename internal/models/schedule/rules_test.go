package schedule

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// These rules show in the simulator only after many requests. Each test here sets up the moment at which one applies.

func TestMissesDuringMovesDoNotCorrectThePlan(t *testing.T) {
	w := playing(t, "a start=5m", "worker 1; ask a 1 then=3m")
	p := w.s.pool("")
	p.recordOutcome(w.now, true, true)
	unittest.Equal(t, "misses counted", p.late.Recent(0) > 0, false)
}

func TestMissesBesideBusyNeighboursReachThePlan(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a then=5m")
	p := w.s.pool("")
	for range 100 {
		p.recordOutcome(w.now, true, true)
	}
	unittest.Equal(t, "they are planned for", w.s.describe(p, w.s.isPlanned).SharingMisses > 0, true)
}

func TestEvictionAsksForAFreeGPU(t *testing.T) {
	w := playing(t, "a gpu=60; b gpu=60", "keep-warm; worker 1 awake=a then=1m; ask b 1 then=1s")
	unittest.Equal(t, "after a stop", w.s.evictsBesideFreeGPUs(w.s.class("")), true)
}

func TestBacklogOfStartsDoesNotWaitForThePlan(t *testing.T) {
	w := playing(t, "a gpu=60 start=2m; b gpu=60; c gpu=60; d gpu=60; e gpu=60", "worker 1; worker 2; ask a 1; ask b 2; ask c 3; ask d 4; ask e 5")
	unittest.Equal(t, "swamped", w.s.isSwamped(w.s.class("")), true)
}

func TestStartIsNotInterruptedIfItsClientsWouldGiveUpOrItFreesAWorker(t *testing.T) {
	w := playing(t, "a start=20m", "worker 1; ask a 1 then=10s")
	e := w.s.engine(1, "a")
	e.model.times.Start = time.Minute
	unittest.Equal(t, "a fresh request", e.mustComplete(w.now), false)
	e.model.queue[0].arrived = w.now.Add(-maxColdWait)
	unittest.Equal(t, "an old one", e.mustComplete(w.now), true)

	w = playing(t, "a gpu=10 pauses pinned; b gpu=10 pauses start=1m", "worker 1 awake=a; worker 2 awake=b; ask b 1; over 1; wait for=5m15s")
	unittest.Equal(t, "a successor that has just begun", w.s.engine(1, "b").mustComplete(w.now), true)
}

func TestSuccessorThatStaysSuspendedIsGivenUp(t *testing.T) {
	w := playing(t, "a gpu=60 pauses start=1m; b gpu=60 pauses", "worker 1 awake=a; worker 2 asleep=b")
	old := w.s.engine(1, "a")
	next := w.s.newEngine(w.s.worker(2).allGPUs(), old.model, old)
	w.s.beginMove(next.arrival, awaitingRoom)
	w.play(t, "ask a 1; ask b 4 then=3s")
	unittest.Equal(t, "retired at once", w.s.reviewStart(next), false)
	w.s.now = w.now.Add(time.Hour)
	unittest.Equal(t, "retired", w.s.reviewStart(next), true)
}

func TestYoungStartMovesToAWorkerThatHasJustJoined(t *testing.T) {
	w := playing(t, "a gpu=60 pauses start=2m; b gpu=60 pauses", "worker 1 awake=b; ask b 8 9; over 8 9; ask a 1 2 then=5s")
	unittest.Contains(t, "log", w.play(t, "worker 2 then=5s"), "start a on 2")
}

func TestSlowSwitchesMakeASmallerGainWorthAMove(t *testing.T) {
	for transfer, moves := range map[string]bool{"1s": false, "4s": true} {
		w := playing(t, "a pauses transfer="+transfer, "worker 1 awake=a; worker 2")
		old := w.s.engine(1, "a")
		gain := w.s.replacementGain(old, defaultEngine(w.s.worker(2).allGPUs(), old.model), 1, 0.7)
		unittest.Equal(t, transfer, gain > 0, moves)
	}
}

func TestColdStartWaitsForTheBestSlotOnlyForAWhile(t *testing.T) {
	w := playing(t, "a gpu=60 pauses; b gpu=60 pauses", "worker 1 awake=b; worker 2")
	for waited, want := range map[time.Duration]int{0: 1, time.Hour: 2} {
		offered := w.s.coldStartCandidates(waitingModel{model: w.s.models["a"], due: w.now.Add(-waited)})
		unittest.Equal(t, "slots offered", len(offered), want)
	}
}

func TestEngineOnASharedRentedWorkerLeavesRoomForMoves(t *testing.T) {
	size := func(script string) int64 {
		w := playing(t, "a gpu=20 sized pauses; b gpu=10 pauses", script)
		return w.s.newEngine(w.s.worker(1).allGPUs(), w.s.models["a"], nil).awakeMiB
	}
	const two = "worker 1; worker 2 awake=b"
	unittest.Equal(t, "smaller than on owned GPUs", 2*size(two) < size("keep-warm;"+two), true)
}

func TestWorkerThatNoEngineCanJoinLeavesFirst(t *testing.T) {
	w := playing(t, "a gpu=20 sized pauses; b gpu=10 pauses", "worker 1 awake=a; worker 2 awake=b")
	unittest.Equal(t, "as a rule, the newer goes", leavesFirst(w.s.worker(1), w.s.worker(2)) > 0, true)
	e := w.s.engine(1, "a")
	e.kvMiB, e.awakeMiB = 50<<10, e.worker.capacity()
	unittest.Equal(t, "with a full cache", leavesFirst(w.s.worker(1), w.s.worker(2)) < 0, true)
}

func TestScaleDownCausesNoLateReloads(t *testing.T) {
	for ram, moves := range map[string]bool{"1000": true, "100": false} {
		w := playing(t, "a gpu=10 ram=60 pauses disk pinned; b gpu=10 ram=60 pauses disk",
			"worker 1 host=x ram="+ram+" awake=a; worker 2 host=y awake=b; ask b 1; over 1")
		unittest.Equal(t, ram+" GiB", strings.Contains(w.play(t, "wait for=7m"), "start b on 1"), moves)
	}
}

func TestBurstAndTheBacklogOfAStartAreNotShed(t *testing.T) {
	const model, full = "a gpu=60 sized pauses", "usage 1 a kv=95 waiting=1"
	ask := func(w *world, first, n int) {
		for id := range n {
			w.ask(event.RequestID(first+id), "a", 0)
		}
	}
	w := playing(t, model, "worker 1; ask a 99 then=11s; over 99 then=5m")
	ask(w, 100, 40)
	w.play(t, full)
	ask(w, 200, 20)
	unittest.Equal(t, "a queue shorter than the batch, after 20 s", strings.Contains(w.play(t, "wait for=20s"), "overloaded"), false)
	unittest.Contains(t, "after 40 s", w.play(t, "wait for=20s"), "overloaded")

	w = playing(t, model, "worker 1; ask a 99 then=15s; tokens 99 10; over 99 then=15s")
	m := w.s.models["a"]
	ask(w, 100, 40)
	w.play(t, full)
	ask(w, 200, 17)
	w.s.estimateRates()
	m.replicas = layout.Replicas{Suffice: true}
	w.s.now = w.now.Add(time.Minute)
	w.s.shedLoad(m)
	unittest.Equal(t, "shed soon after a cold start", m.shedsUntil, 0)
}
