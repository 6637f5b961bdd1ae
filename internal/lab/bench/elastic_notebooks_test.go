package bench

import (
	"testing"

	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// Borrowers are preempted for waking notebooks, and still complete as much work as on dedicated GPUs.
func TestNotebooksAreServedFirst(t *testing.T) {
	hosttest.Long(t)
	o := ElasticOptions{Users: 6, Seed: 1}
	w, err := o.newMixedWorkload(trainingGPURatio)
	if err != nil {
		t.Fatal(err)
	}
	static, pooled, err := w.findMinPool(t.Context(), maxIdleFraction)
	if err != nil {
		t.Fatal(err)
	}
	if static.GPUs != w.notebookGPUs+w.trainingGPUs || pooled.GPUs >= static.GPUs || pooled.Preemptions == 0 {
		t.Errorf("static %d GPUs, pooled %d, preempted %d times", static.GPUs, pooled.GPUs, pooled.Preemptions)
	}
	if pooled.RequestSlowdownP95 > maxSlowdown || pooled.StartedWithin10s < 1-maxLateFraction || pooled.WorkHours < static.WorkHours || pooled.IdleOfAll > maxIdleFraction {
		t.Errorf("got %+v", pooled.PolicyResult)
	}
	// Total work cannot exceed the pool's capacity.
	if all := float64(pooled.GPUs) * w.end.Hours(); pooled.WorkHours+w.notebooks.RequestTime().Hours() > all {
		t.Errorf("%g GPU hours of work on %g", pooled.WorkHours+w.notebooks.RequestTime().Hours(), all)
	}
}

func TestPreemptionAloneParksNoNotebook(t *testing.T) {
	o := ElasticOptions{Users: 2, Seed: 1}
	w, err := o.newMixedWorkload(trainingGPURatio)
	if err != nil {
		t.Fatal(err)
	}
	run := func(w *mixedWorkload) *sim.Outcome {
		x, err := w.run(t.Context(), w.notebookGPUs+w.trainingGPUs, 0 /* trainingGPUs */)
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
	plain, parking := run(w.withoutParking()), run(w)
	if plain.Moves > 0 || plain.Preemptions == 0 || parking.Moves == 0 {
		t.Errorf("without parking: %d moves and %d preemptions; with it: %d moves", plain.Moves, plain.Preemptions, parking.Moves)
	}
}

// A target is marked infeasible only if its bound misses it too.
func TestInfeasibleTarget(t *testing.T) {
	for _, c := range []struct {
		got, bound     float64
		met, forbidden bool
	}{{1.05, 1, true, false}, {1.2, 1, false, false}, {2, 1.5, false, true}} {
		s := ElasticScenario{Name: "market", GPUsStatic: 4, Bound: 1, Saving: new(0.9), StartedWithin10s: new(0.95), StartedWithin10sStatic: new(1.), SlowdownP95: &c.got, SlowdownStatic: &c.bound}
		s.checkTargets()
		if x := s.Targets[2]; x.Met != c.met || x.Infeasible != c.forbidden {
			t.Errorf("slowdown %g, bound %g: got %+v", c.got, c.bound, x)
		}
	}
}
