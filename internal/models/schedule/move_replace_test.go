package schedule

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestEnginesLeaveOneAtATimeUnlessTheirGPUHasCollapsed(t *testing.T) {
	for _, c := range []struct {
		misses                int
		neighbourLeaves, want bool
	}{{0, false, false}, {100, false, true}, {100, true, false}, {1000, true, true}} {
		w := playing(t, "a sleeps gpu=60; b sleeps gpu=60; c sleeps gpu=60", "worker 1")
		for id := range event.RequestID(6) {
			w.ask(id+1, []string{"a", "b", "c"}[id%3], 0)
			w.wait(20 * time.Second)
			w.over(id + 1)
		}
		e := w.s.engine(1, "a")
		w.play(t, "worker 2")
		for i := range 1000 {
			e.devices()[0].requests.Add(w.now)
			if i < c.misses {
				e.devices()[0].sloMisses.Add(w.now)
			}
		}
		if c.neighbourLeaves {
			w.s.engine(1, "c").retire(event.Because(event.Moved, "test"))
		}
		unittest.Equal(t, fmt.Sprintf("%+v", c), e.worthRestartingElsewhere(w.now, w.s.newEngine(w.s.worker(2).allGPUs(), e.model, e)), c.want)
	}
}

func TestReplacementSaysWhatItImproves(t *testing.T) {
	for want, change := range map[string]func(w *world, old, next *engine){
		"interference score":             func(*world, *engine, *engine) {},
		"more in host memory":            func(_ *world, old, next *engine) { next.slot = old.slot },
		"its worker is being emptied":    func(_ *world, old, _ *engine) { old.worker.evacuating = true },
		"another layout":                 func(_ *world, old, next *engine) { old.model.home = next.worker },
		"its latest revision takes over": func(w *world, _, _ *engine) { w.play(t, "models a sleeps disk program=new") },
	} {
		w := playing(t, "a sleeps disk", "worker 1 awake=a; worker 2")
		old := w.s.engine(1, "a")
		next := w.s.newEngine(w.s.worker(2).allGPUs(), old.model, old)
		change(w, old, next)
		unittest.Contains(t, "reason", old.replacementReason(next).Detail, want)
	}
}

func TestReplacementsBackOffUntilAQuietHour(t *testing.T) {
	e := playing(t, "a", "worker 1 awake=a").s.engine(1, "a")
	for _, c := range []struct{ at, want time.Duration }{{0, time.Minute}, {time.Minute, 2 * time.Minute}, {2 * time.Hour, time.Minute}} {
		e.noteReplacement(epoch.Add(c.at))
		unittest.Equal(t, "backoff", e.model.replaceBackoff.until.Sub(epoch.Add(c.at)), c.want)
	}
}

func TestSpareReplicaLeavesACrowdedGPU(t *testing.T) {
	w := playing(t, "a sleeps copies=2; b sleeps", "worker 1 awake=a asleep=b; worker 2 awake=a")
	e := w.s.engine(1, "a")
	for range 100 {
		e.devices()[0].requests.Add(w.now)
		e.devices()[0].sloMisses.Add(w.now)
	}
	w.s.cfg.Autoscaled, w.s.cfg.WorkerIdleTimeout = false, 0
	for _, inUse := range []time.Duration{0, time.Minute} {
		w.s.models["b"].usedUntil = w.now.Add(inUse)
		w.s.retireExtraReplica(e.model)
		unittest.Equal(t, fmt.Sprint("beside a model that is in use for ", inUse), e.retired(), inUse > 0)
	}
}

func TestCacheThatMustGrowAsksForAnOwnedGPUBeforeRequestsSuffer(t *testing.T) {
	for _, isRented := range []bool{false, true} {
		w := playing(t, "a gpu=45 sized pauses", "worker 1 awake=a")
		w.s.cfg.Autoscaled = isRented
		m := w.s.models["a"]
		m.kvTokens = 100_000
		w.s.restartInPlace()
		unittest.Equal(t, fmt.Sprint("claims, if rented is ", isRented), m.class.account.ClaimEnd() > w.now, !isRented)
	}
}

func TestCopiesDoNotRestartTogether(t *testing.T) {
	w := playing(t, "a sized copies=2", "worker 1 awake=a; worker 2 awake=a; ask a 1")
	unittest.Equal(t, "alone", w.s.mayRestart(w.s.engine(2, "a")), true)
	w.s.beginMove(&move{from: w.s.engine(1, "a"), why: event.Because(event.Resized, "test")}, givingWay)
	unittest.Equal(t, "with the other", w.s.mayRestart(w.s.engine(2, "a")), false)
}

func TestColdMoveDoesNotReturnToItsGPU(t *testing.T) {
	w := playing(t, "a gpu=30 sleeps; b gpu=30 sleeps", "worker 1 awake=a; worker 2 awake=b; ask b 1")
	w.s.beginMove(&move{from: w.s.engine(1, "a"), destination: w.s.worker(2).allGPUs(), why: event.Because(event.Moved, "test")}, givingWay)
	unittest.Contains(t, "log", w.play(t, "ask a 2 then=20s"), "send 2 to 2")
}

func TestSuccessorLeavesNoRoomForAStoppedEngine(t *testing.T) {
	w := playing(t, "a gpu=60 sized sleeps", "worker 1 awake=a; models a gpu=60 sized sleeps program=new")
	old, m := w.s.engine(1, "a"), w.s.models["a"]
	besideSleeper := w.s.newEngine(old.slot, m, old).kvMiB
	w.s.stop(old, event.Because(event.GPUMemory, "test"))
	unittest.Equal(t, "its cache is larger", w.s.newEngine(old.slot, m, old).kvMiB > besideSleeper, true)
}

func TestModelThatFallsBehindAsksForAWorkerBesideIdleOnes(t *testing.T) {
	w := playing(t, "a gpu=70 sleeps copies=4 parallel=1; b gpu=70 sleeps", "keep-warm; worker 1 awake=a; worker 2 awake=b; wait for=2m; ask a 1")
	m := w.s.models["a"]
	for _, isBehind := range []bool{false, true} {
		if isBehind {
			m.shedsUntil = w.now.Add(time.Second)
		}
		w.s.claimForReplica(m)
		unittest.Equal(t, "claims", m.class.account.ClaimEnd() > w.now, isBehind)
	}
}

func TestModelsDoNotKeepSwappingBesideAnIdleGPU(t *testing.T) {
	for size, swaps := range map[string]bool{"50": true, "30": false} {
		w := playing(t, "a pauses gpu="+size+"; b pauses gpu="+size, "keep-warm; worker 1 awake=a asleep=b")
		id := 0
		serve := func(rounds int) (log string) {
			for range rounds {
				for _, name := range []string{"a", "b"} {
					id++
					log += w.play(t, fmt.Sprintf("ask %s %d then=3s; over %[2]d then=20s", name, id))
				}
			}
			return log
		}
		serve(4)
		unittest.Equal(t, "it asks in the first minutes of use", w.s.classes[0].desired.Spare > 0, false)
		w.s.models["b"].wasChanged = true
		unittest.Equal(t, "those count after a rollout", w.s.keepsSwapping(w.s.engine(1, "a")), swaps)
		w.s.models["b"].wasChanged = false
		serve(6)
		unittest.Equal(t, "it asks for a free GPU with "+size, w.s.classes[0].desired.Spare > 0, swaps)
		w.play(t, "worker 2")
		unittest.Equal(t, "a model moves there", strings.Contains(serve(3), "is awake on 2"), swaps)
		unittest.Equal(t, "swaps after that", strings.Contains(serve(3), "sleep"), false)
	}
}
