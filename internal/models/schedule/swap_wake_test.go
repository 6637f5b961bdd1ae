package schedule

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// demandOf is the demand of a request that has just arrived.
func (w *world) demandOf(name string) waitingModel {
	return waitingModel{model: w.s.models[name], due: w.now.Add(defaultTTFT)}
}

func TestColdStartAvoidsLeavingWorkersAndKeepsItsSlot(t *testing.T) {
	w := playing(t, "a", "worker 1; worker 2")
	chosen := func() *worker { return w.s.bestWakeup(w.demandOf("a")).engine.worker }
	first := chosen()
	first.leave(w.now, surplus, event.Reason{})
	unittest.Equal(t, "on a worker that is scaled down", chosen() == first, false)
	w.s.models["a"].reserveSlot(first.allGPUs())
	unittest.Equal(t, "where engines already gave way", chosen() == first, true)
}

func TestWakeAvoidsBusyNeighbours(t *testing.T) {
	w := playing(t, "a sleeps copies=2; b sleeps", "worker 1 awake=b asleep=a; worker 2 asleep=a; ask b 1")
	unittest.Contains(t, "log", w.play(t, "ask a 2"), "wake a on 2")
}

func TestWhoseEngineAFineTuneMayTake(t *testing.T) {
	w := playing(t, "a family=f sleeps pinned; b family=f sleeps; c family=f sleeps", "worker 1 awake=a asleep=b")
	d, sleeper := w.demandOf("c"), w.s.engine(1, "b")
	unittest.Equal(t, "a pinned model's", w.s.canReload(w.s.engine(1, "a"), d), false)
	unittest.Equal(t, "a sleeper's", w.s.canReload(sleeper, d), true)
	unittest.Equal(t, "its wake and reload", w.s.wakeupFor(d, sleeper, false).duration, 6*time.Second)
}

func TestPlansWaitForASleepUnderWay(t *testing.T) {
	w := playing(t, "a sleeps gpu=60; b sleeps gpu=60", "worker 1 awake=a asleep=b")
	w.step(event.SleepModel{Model: "a"})
	for _, name := range []string{"a", "b"} {
		if ready := w.s.wakeupFor(w.demandOf(name), w.s.engine(1, name), false).readyAt().Sub(w.now); ready <= time.Second {
			t.Errorf("%s is ready in %s, which its wake alone takes", name, ready)
		}
	}
}

func TestFullHostDrainsOneEngineForAStart(t *testing.T) {
	w := playing(t, "a gpu=10; b gpu=10; c gpu=10", "worker 1 ram=1; ask a 1 2 then=20s; ask b 3 then=20s")
	log := w.play(t, "ask c 4 then=20s")
	unittest.Equal(t, log, strings.Contains(log, "start c"), false)
	unittest.Equal(t, "the popular model drains", w.s.engine(1, "a").retired(), false)
	log = w.play(t, "over 3 then=1s")
	unittest.Contains(t, "log", log, "stop b")
	unittest.Contains(t, "log", log, "start c")
}

func TestLateStreamGoesFirstWhileAStallCanBeAvoided(t *testing.T) {
	w := playing(t, "a pauses", "worker 1 awake=a; ask a 1 then=20s; tokens 1 5 reserve=2s")
	d := waitingModel{model: w.s.models["a"], pausedEngine: w.s.engine(1, "a"), due: w.now.Add(-5 * time.Second)}
	unittest.Equal(t, "rank", w.s.rank(d), w.now.Add(2*time.Second))
}

// twoSwaps has two idle models awake on a GPU, and two asleep that each need the memory of one.
func twoSwaps(t *testing.T) *world {
	t.Helper()
	return playing(t, "a sleeps; b sleeps; c sleeps; d sleeps",
		"worker 1; ask c 1 then=15s; ask d 2 then=15s; over 1 2; ask a 3 then=15s; ask b 4 then=15s; over 3 4 then=1s")
}

func TestSecondSwapWaitsForTheFirst(t *testing.T) {
	w := twoSwaps(t)
	log := w.play(t, "ask c 5 then=500ms; ask d 6 then=1500ms")
	unittest.Contains(t, "after one sleep and one wake", log, "send 5")
	unittest.Contains(t, "after two more", w.play(t, "wait for=2s"), "send 6")
}

// Starts that yielded to swaps would come in another order, and that order decides for hours which models share a GPU.
func TestStartDoesNotWaitForAnotherSwap(t *testing.T) {
	w := playing(t, "a sleeps; b sleeps; c sleeps; cold sleeps",
		"worker 1; ask c 1 then=15s; over 1; ask a 2 then=15s; ask b 3 then=15s; over 2 3 then=1s; ask c 4 then=500ms")
	unittest.Contains(t, "while the first victim falls asleep", w.play(t, "ask cold 5"), "sleep ")
}

// No engine wakes until the hung one has ended. By then the second victim must be asleep, so that both wakes can begin.
func TestHungSleepDoesNotHoldUpOtherSleeps(t *testing.T) {
	w := twoSwaps(t)
	w.play(t, "ask c 5; hang")
	hung, other := "a", "b"
	if w.s.engine(1, hung).Settled() {
		hung, other = other, hung
	}
	unittest.Contains(t, "log", w.play(t, "ask d 6 then=10s"), "sleep "+other)
	log := w.play(t, "wait for=110s; fail 1 "+hung+" then=1s")
	unittest.Contains(t, "one wake later", log, "send 5")
	unittest.Contains(t, "one wake later", log, "send 6")
}
