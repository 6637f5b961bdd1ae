package schedule

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestCopyIsWorthMoreIfItExistsOrTheDiskIsSlow(t *testing.T) {
	w := playing(t, "a sleeps disk", "worker 1 awake=a; ask a 1; over 1")
	e := w.s.engine(1, "a")
	plain, machine := e.copyValue(w.now), e.worker.hostMemory.machine
	machine.reloadPerGiB, machine.reloadedAt = time.Minute, w.now
	unittest.Equal(t, "a slow disk", math.Round(e.copyValue(w.now)/plain), math.Round(lateReloadWeight*60/cost.ReloadPerGiB.Seconds()))
	unittest.Equal(t, "reported reload", w.s.Ledgers()[0].Engines[0].Times.Reload, e.diskWakeTime())
	w.s.allotCopies(w.now.Add(2*slowDiskMemory), w.s.sortedModels)
	unittest.Equal(t, "one that was slow hours ago", e.copyValue(w.now), plain)
	e.hasCopy = true
	unittest.Equal(t, "an existing copy", e.copyValue(w.now), plain*copyHysteresis)
}

func TestCopiesLeaveRoomForTheProcessesOfColdModels(t *testing.T) {
	for models, want := range map[string]string{"a sleeps disk": "sleep a", "a sleeps disk; b sleeps disk; c sleeps disk": "discard a"} {
		w := playing(t, models, "worker 1 awake=a ram=22 then=11s")
		w.step(event.SleepModel{Model: "a"})
		unittest.Contains(t, models, strings.Join(w.log, "\n"), want)
	}
}

func TestSleepBooksItsCopyAndADiscardFreesIt(t *testing.T) {
	w := playing(t, "a sleeps disk", "worker 1 awake=a")
	e := w.s.engine(1, "a")
	w.step(event.SleepModel{Model: "a"})
	unittest.Equal(t, "booked before the copy is made", e.host.MiB() > e.model.Memory.WeightsMiB, true)
	w.play(t, "ask a 1 then=5s; over 1")
	w.step(event.SleepModel{Model: "a", ToDisk: true})
	w.s.Step(w.now, event.EngineObserved{Worker: 1, EngineName: "a", State: phase.Asleep, OnDisk: true, Abilities: e.Abilities})
	unittest.Equal(t, "booked without a measurement", e.host.MiB(), e.startHostMiB())
}

func TestCopyIsCountedOnceWhileItIsMade(t *testing.T) {
	w := playing(t, "a sleeps disk ram=16", "worker 1 ram=24 awake=a; keep-warm")
	w.step(event.SleepModel{Model: "a"})
	w.s.allotCopies(w.now, w.s.sortedModels)
	e := w.s.engine(1, "a")
	unittest.Equal(t, "phase", e.Phase(), phase.FallingAsleep)
	unittest.Equal(t, "denied", e.deniedCopy, false)
}

func TestSmallCopyTakesWhatALargeOneCannotUse(t *testing.T) {
	w := playing(t, "large sleeps disk ram=60; small sleeps disk start=1m", "worker 1 ram=40 awake=large; ask large 1 2 3; over 1 2 3; ask small 4 then=90s; over 4")
	unittest.Equal(t, "denied", []bool{w.s.engine(1, "large").deniedCopy, w.s.engine(1, "small").deniedCopy}, []bool{true, false})
}

func TestFastLoaderSaysNothingOfTheDefaultOne(t *testing.T) {
	w := playing(t, "fast sleeps disk=1s; plain sleeps disk", "worker 1 awake=fast asleep=plain")
	fast, plain := w.s.engine(1, "fast"), w.s.engine(1, "plain")
	fast.model.Memory.LoaderHostMiB = 128
	guess := plain.diskWakeTime()
	w.step(event.SleepModel{Model: "fast", ToDisk: true})
	w.play(t, "wait for=5s; ask fast 1 then=5s")
	unittest.Equal(t, "its own reloads are faster", fast.diskWakeTime() < guess, true)
	unittest.Equal(t, "the other's", plain.diskWakeTime(), guess)
}

func TestEngineThatNeedNotSleepComesLastOnceAllHaveStarted(t *testing.T) {
	const three = "hot sleeps disk gpu=60 ram=24; b sleeps disk gpu=60 ram=24; c sleeps disk gpu=60 ram=24"
	for models, want := range map[string]bool{three: true, three + "; cold": false} {
		w := playing(t, models, "worker 1 host=x ram=48 awake=hot; worker 2 host=x ram=48 awake=b asleep=c; keep-warm; ask hot 1 2 3 4 5 6 7 8 9")
		w.s.allotCopies(w.now, w.s.sortedModels)
		unittest.Equal(t, models+": hot is denied", w.s.engine(1, "hot").deniedCopy, want)
		unittest.Equal(t, models+": b is denied", w.s.engine(2, "b").deniedCopy, !want)
	}
}

func TestPinNeedsNoCopyAndNeverSleepsToFreeOne(t *testing.T) {
	const models = "pin sleeps disk pinned gpu=20 ram=24 start=30s; b sleeps disk gpu=50 ram=24 start=30s; c sleeps disk gpu=50 ram=24 start=30s"
	const script = "worker 1 ram=56; keep-warm; wait for=1m; ask b 1 then=1m; over 1; ask c 2 then=1m; over 2; ask pin 3 4 5 6 7; over 3 4 5 6 7"
	w := playing(t, models, script)
	pin := w.s.engine(1, "pin")
	w.s.allotCopies(w.now, w.s.sortedModels)
	unittest.Equal(t, "who is denied a copy", []bool{pin.deniedCopy, w.s.engine(1, "b").deniedCopy, w.s.engine(1, "c").deniedCopy}, []bool{true, false, false})

	// A model may have slept before it was pinned.
	w = playing(t, strings.ReplaceAll(models, "gpu=50", "gpu=20"), script)
	pin = w.s.engine(1, "pin")
	pin.hasCopy = true
	pin.book(pin.gpu.MiB(), 60<<10)
	w.s.allotCopies(w.now, w.s.sortedModels)
	w.s.freeUnusedCopies()
	unittest.Equal(t, "the pin is denied its copy", pin.deniedCopy, true)
	unittest.Equal(t, "its phase", pin.Phase(), phase.Serving)
}

func TestUnusedCopyIsNotFreedDuringARollout(t *testing.T) {
	for program, want := range map[string]phase.Phase{"": phase.Discarding, "old": phase.Serving} {
		w := playing(t, "a sleeps disk start=30s; b sleeps program=new", "worker 1; keep-warm; ask a 1 then=1m; over 1; worker 2 awake=b program="+program)
		a := w.s.engine(1, "a")
		a.hasCopy, a.deniedCopy, a.copyIsUnused = true, true, true
		w.s.freeUnusedCopies()
		unittest.Equal(t, "a's phase while b runs the program "+program, a.Phase(), want)
	}
}
