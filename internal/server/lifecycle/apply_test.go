package lifecycle

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestProjection(t *testing.T) {
	type facts = []engine.Fact
	owner := work.Owner{Epoch: 1}
	gpus := []work.Part{{Slices: []work.Slice{{Milli: 1000}}}}
	placed := engine.Placed{Epoch: 1, Parts: gpus}
	running := engine.StateChanged{State: work.StateRunning}
	closing := engine.LeaseClosing{Epoch: 1}
	suspended := engine.Suspended{Owner: owner}
	freed := engine.Freed{Owner: owner}

	const grace = 2 * time.Minute
	tracker := NewTracker()
	tracker.Seed(engine.New(engine.Config{Grace: grace}))

	queuedAt := func(t *Task) any { return t.EligibleSince() }
	phase := func(t *Task) any { return t.Lease.Parts[0].Phase }
	due := func(t *Task) any { return t.Lease.Parts[0].FreeDeadline }
	resizing := func(t *Task) any { return t.Lease.Resizing }
	ran := func(t *Task) any { return t.PriorRunTime }
	done := func(t *Task) any { return t.Done() }

	for name, c := range map[string]struct {
		facts facts // applied at the times 1, 2, 3 and so on
		get   func(*Task) any
		want  any
	}{
		"released":             {facts{engine.HoldChanged{On: true}, engine.HoldChanged{}}, queuedAt, work.Time(2)},
		"woken when parked":    {facts{placed, suspended, freed, engine.WakeRequested{}}, queuedAt, work.Time(4)},
		"woken while parking":  {facts{placed, suspended, engine.WakeRequested{}, freed}, queuedAt, work.Time(4)},
		"placed without GPUs":  {facts{engine.Placed{Parts: []work.Part{{}}}}, phase, engine.PhaseReady},
		"slices created":       {facts{placed, engine.SlicesCreated{Owner: owner}}, phase, engine.PhaseReady},
		"slices for a resume":  {facts{engine.Placed{Epoch: 1, ResumedFromEpoch: 1, Parts: gpus}, engine.SlicesCreated{Owner: owner}}, phase, engine.PhaseResuming},
		"suspended":            {facts{placed, suspended}, due, work.Time(2)},
		"closing":              {facts{placed, closing}, due, work.Time(2).Add(grace)},
		"exited within grace":  {facts{placed, closing, engine.Exited{Owner: owner}}, due, work.Time(3)},
		"unknown epoch":        {facts{placed, engine.LeaseClosing{Epoch: 9}}, due, work.Time(0)},
		"resize failed":        {facts{placed, engine.Resizing{Owner: owner}, engine.MoveFailed{Move: work.MoveResizeInPlace}}, resizing, false},
		"run time":             {facts{placed, running, closing, engine.StateChanged{State: work.Queued}}, ran, time.Duration(2)},
		"freed before it ends": {facts{placed, closing, freed, engine.StateChanged{State: work.Failed}}, done, true},
	} {
		task := &Task{Spec: &work.Spec{}, State: work.Queued}
		for i, f := range c.facts {
			change := Change{Task: task}
			change.At, change.Fact = work.Time(i+1), f
			tracker.apply(&change)
		}
		if got := c.get(task); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
