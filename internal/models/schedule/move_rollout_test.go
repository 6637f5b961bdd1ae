package schedule

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRevisionFailsWithItsWorkers(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; models a program=new class=new trial")
	w.step(event.ClassFailed{Class: "new", Failure: "no such image"})
	pending, failure := w.s.Rollout("a")
	unittest.Equal(t, "pending", pending, true)
	unittest.Equal(t, "failure", failure, "no such image")
}

func TestReturnToTheRunningRevisionNeedsNoTrial(t *testing.T) {
	w := playing(t, "a sleeps program=old", "worker 1 awake=a; models a sleeps program=new trial")
	log := w.play(t, "models a sleeps program=old trial; wait for=2s")
	unittest.Contains(t, "log", log, "revision old of a: works")
	unittest.Contains(t, "log", log, "stop a#2")
}

func TestReplicasAreReplacedOneAtATime(t *testing.T) {
	w := playing(t, "a sleeps copies=2", "worker 1 awake=a; worker 2 awake=a")
	log := w.play(t, "models a sleeps copies=2 program=new; wait for=5s")
	unittest.Equal(t, log, strings.Count(log, "> start"), 1)
	unittest.Equal(t, "a shortage is taken to pass", w.s.models["a"].rolledOutAt >= w.now, true)
}

func TestOnlyOneModelGivesWayAtATime(t *testing.T) {
	w := playing(t, "a named; b named", "worker 1 awake=a; worker 2 awake=b")
	w.play(t, "models a named program=new\nb named program=new")
	unittest.Equal(t, "models that wait for a start", count(w.s.sortedModels, func(m *model) bool { return m.standby() != nil }), 1)
}

func TestRolloutBeginsWhereRequestsAreLate(t *testing.T) {
	w := playing(t, "a named; b named", "worker 1 awake=a; worker 2 awake=b")
	for range 5 {
		w.s.worker(2).devices[0].sloMisses.Add(w.now)
	}
	w.play(t, "models a named program=new\nb named program=new")
	unittest.Equal(t, "a and b give way", []bool{w.s.models["a"].standby() != nil, w.s.models["b"].standby() != nil}, []bool{false, true})
}

func TestAdoptedSuccessorFindsItsPredecessor(t *testing.T) {
	w := playing(t, "a sleeps program=new", "wait")
	w.s.Step(w.now, event.WorkerUpdated{ID: 1, HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10, Engines: []event.EngineObserved{
		{EngineName: "a", Launch: "old", State: phase.Awake}, {EngineName: event.EngineName("a", 2), Launch: "new", State: phase.Cold, ChangingTo: phase.Awake},
	}})
	unittest.Equal(t, "linked", w.s.engine(1, event.EngineName("a", 2)).replaces() == w.s.engine(1, "a"), true)
}

func TestEmptyWorkerOfACordonedNodeIsReleased(t *testing.T) {
	unittest.Contains(t, "log", playing(t, "a", "keep-warm; worker 1").play(t, "reasons; cordon 1 then=1s"), "release 1")
}

func TestLoadCommandWakesNoOutdatedEngine(t *testing.T) {
	w := playing(t, "a sleeps gpu=60 program=old", "worker 1 asleep=a; blocked")
	log := w.play(t, "models a sleeps gpu=60 program=new trial; load a 1 then=30s")
	unittest.Equal(t, log, strings.Count(log, "> wake"), 0)
	unittest.Contains(t, "log", log, "send 1")
}

func TestRequestDoesNotInterruptItsModelsSuccessor(t *testing.T) {
	w := playing(t, "a sleeps gpu=60 program=old", "keep-warm; worker 1 awake=a")
	log := w.play(t, "models a sleeps gpu=60 program=new trial; blocked then=8s; ask a 2 then=20s")
	unittest.Equal(t, log, strings.Count(log, "> wake"), 0)
	unittest.Equal(t, log, strings.Count(log, "> start"), 1)
	unittest.Contains(t, "log", log, "send 2")
}
