package serving

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const removalAt = leadIn + 25*time.Minute

// removeLast removes the model that has the highest number, so that the others keep theirs.
func (op *operator) removeLast() {
	last := len(op.models) - 1
	op.leftover, op.models = append(op.leftover, op.models[last].Class), op.models[:last]
	if op.bug == "a worker goes with its model" {
		for i := range op.models {
			d := &op.models[i]
			d.FallbackClasses = nil
			d.history = d.history.Amend(d.history.Latest().Number, d.Model)
		}
	}
	op.publish()
}

// besideWideModel returns pinned models, others, and last a wide one that nobody asks any more when it is removed.
func besideWideModel(seed uint64, gpus, pins, others int, wide string) (*Traffic, ClusterConfig) {
	d := h100(gpus, 950, Group{1, "embed", workload.Chat, 0.2, 1}, Group{pins - 1 + others, "8b", workload.Chat, 0.1, 1}, Group{1, wide, workload.Chat, 0.05, 1})
	t, c, err := d.Generate(seed, 70*time.Minute)
	if err != nil {
		panic(err) // These models fit.
	}
	for i := range pins {
		t.Models[i].Pinned = true
	}
	t.Requests = slices.DeleteFunc(t.Requests, func(r workload.LLMRequest) bool {
		return r.Model == len(t.Models)-1 && r.At > removalAt-10*time.Minute
	})
	c.HostGPUs = gpus
	return t, c
}

// drawRemoval removes a wide model whose worker has pins. A restart of the server and a change may follow.
func drawRemoval(seed uint64, bug string) (run changeRun) {
	rng := rand.New(rand.NewPCG(seed, 67))
	width := oneOf(rng, 2, 4)
	gpus, pins, others := width+oneOf(rng, 0, 0, 1), 1+rng.IntN(2), rng.IntN(3)
	restarts, kind, model := oneOf(rng, false, true), oneOf(rng, "", "", "flag"), oneOf(rng, -1, 0)
	t, c := besideWideModel(seed, gpus, pins, others, fmt.Sprint("70b", width))
	run.story = fmt.Sprintf("%d GPUs, %d pins, %d others; a model of %d GPUs is removed; restart: %t; then %q %d", gpus, pins, others, width, restarts, kind, model)
	o := teamObjectives
	o.WarmUp = removalAt - leadIn
	run.plain, run.with = newOperator(t, gpus, c, o), newOperator(t, gpus, c, o)
	run.with.bug, run.invariants = bug, watchInvariants(run.with.pool)
	run.with.after(removalAt, run.with.removeLast)
	if restarts {
		run.plain.after(removalAt+5*time.Minute, run.plain.restart)
		run.with.after(removalAt+5*time.Minute, run.with.restart)
	}
	if kind != "" {
		run.with.after(removalAt+15*time.Minute, func() { run.with.change(model, kind) })
	}
	plain, with := run.plain.run(), run.with.run()
	run.hasRoom = kind == ""
	run.loss, run.stuck = plain.ClientSLO.Good-with.ClientSLO.Good, with.EndedEarly || with.Overcommits > plain.Overcommits
	return run
}

// A new image needs a worker of its own, and two pins have the only one.
func TestNoPinGivesWayInVain(t *testing.T) {
	for name, x := range map[string]struct{ model, wantStops int }{"one changes, and waits": {0, 0}, "both change, together": {-1, 2}} {
		traffic, c := besideWideModel(1, 2, 2, 0, "70b2")
		op := newOperator(traffic, 2, c, teamObjectives)
		op.after(removalAt, op.removeLast)
		var before []*simEngine
		op.after(removalAt+5*time.Minute, func() {
			before = slices.Clone(op.engines)
			op.change(x.model, "image")
		})
		failed := op.run().Failed
		stops := len(slices.DeleteFunc(before, func(e *simEngine) bool { return slices.Contains(op.engines, e) }))
		unittest.Equal(t, name+": stops, failed revisions, failed requests, and rollouts that hang",
			[]int{stops, op.gaveWayInVain, failed, op.pending()}, []int{x.wantStops, 0, 0, 0})
	}
}

func TestRemovalsCatchAnUnfitWorker(t *testing.T) {
	for seed := range uint64(10) {
		if run := drawRemoval(firstRemovalSeed+seed, "a worker goes with its model"); strings.Contains(run.violation(), "a removal restarted") {
			return
		}
	}
	t.Error("no run reported a restart")
}

// The next model gets its first request after the removal, and cannot use the leftover worker.
func TestLeftoverWorkerKeepsNoGPUsFromModels(t *testing.T) {
	for name, x := range map[string]struct {
		next, removed string
		gpusBefore    int
		hasOwnImage   bool
	}{
		"a wider model": {"70b4", "70b2", 2, false},
		"another image": {"8b", "70b4", 4, true},
	} {
		d := h100(4, 950, Group{1, "embed", workload.Chat, 0.2, 1}, Group{1, x.next, workload.Chat, 0.05, 1}, Group{1, x.removed, workload.Chat, 0.05, 1})
		traffic, c, err := d.Generate(1, 70*time.Minute)
		unittest.Equal(t, "generating", err, nil)
		traffic.Models[0].Pinned, c.HostGPUs = true, 4
		traffic.Requests = slices.DeleteFunc(traffic.Requests, func(r workload.LLMRequest) bool {
			return r.Model == 1 && r.At < removalAt+5*time.Minute || r.Model == 2 && r.At > removalAt-10*time.Minute
		})
		op := newOperator(traffic, 4, c, teamObjectives)
		op.setHosts(x.gpusBefore)
		removed := &op.models[2] // It is removed before the next one is added, so it never knows that class.
		removed.FallbackClasses = nil
		removed.history = removed.history.Amend(1, removed.Model)
		op.publish()
		if x.hasOwnImage {
			op.change(1, "image")
		}
		op.after(removalAt, op.removeLast)
		op.after(removalAt+time.Minute, func() { op.setHosts(4) })
		unittest.Equal(t, name+": failed requests", op.run().Failed, 0)
	}
}

// The pin needs one of the four GPUs that the removed model's worker has.
func TestLeftoverWorkerKeepsNoGPUsFromOthers(t *testing.T) {
	for name, x := range map[string]struct {
		isAutoscaled bool
		hosts        int   // of four GPUs, once the model is removed
		jobs         []int // their GPUs
		wantHeld     int
		isNeverQuiet bool
	}{
		"nobody wants them":         {false, 1, nil, 4, false},
		"a job fits beside it":      {false, 2, []int{4}, 4, false},
		"a job needs them":          {false, 1, []int{3}, 1, false},
		"beside steady requests":    {false, 1, []int{3}, 1, true},
		"a second job needs them":   {false, 2, []int{4, 3}, 1, false},
		"they are rented for a pin": {true, 2, nil, 1, false},
	} {
		traffic, c := besideWideModel(1, 4, 1, 0, "70b4")
		traffic.Requests = slices.DeleteFunc(traffic.Requests, func(r workload.LLMRequest) bool {
			return !x.isNeverQuiet && r.At > removalAt && r.At < removalAt+30*time.Minute
		})
		traffic.Models[0].Pinned = !x.isNeverQuiet // An idle pin gives way within seconds, but any other model only after minutes.
		c.Autoscaled = x.isAutoscaled
		op := newOperator(traffic, 4, c, teamObjectives)
		op.jobLength = func(*work.Spec) time.Duration { return 2 * time.Hour }
		op.after(removalAt, op.removeLast)
		op.after(removalAt+time.Minute, func() {
			op.setHosts(slices.Repeat([]int{4}, x.hosts)...)
			op.apply(engine.SetTenant{Tenant: work.Tenant{Name: "user"}})
			for _, gpus := range x.jobs {
				op.apply(engine.Submit{Spec: work.Spec{
					Tenant: "user", Pool: poolName, Priority: work.Normal, Command: []string{"train"}, Request: work.Request{GPUs: gpus},
				}})
			}
		})
		held, jobs, isServed := 0, 0, false
		op.after(removalAt+29*time.Minute, func() {
			for _, w := range op.workers {
				held, isServed = held+w.Devices, isServed || len(w.engines) > 0
			}
			jobs = len(op.running) - len(op.workers)
		})
		failed := op.run().Failed
		unittest.Equal(t, name+": the pin has an engine", isServed, true)
		unittest.Equal(t, name+": running jobs, and failed requests", []int{jobs, failed}, []int{len(x.jobs), 0})
		if x.wantHeld == 1 {
			unittest.Equal(t, name+": GPUs held", held, 1)
		} else if held < x.wantHeld {
			t.Errorf("%s: the models hold %d GPUs, so the leftover worker was ended for nobody", name, held)
		}
	}
}
