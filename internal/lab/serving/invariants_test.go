package serving

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// invariants watches the scheduler of a generated test.
type invariants struct {
	scheduler
	pool      *pool
	evictions map[string][]work.Time // by model, those beside a GPU that it could have had
	violation string

	minimumFrom work.Time // from when the models have their minimum replicas

	desired  map[string]int     // workers, by class
	shedding map[int]shedPeriod // by model, while it could have grown
}

type shedPeriod struct {
	first, last work.Time
}

func watchInvariants(p *pool) *invariants {
	v := &invariants{scheduler: p.sched, pool: p, evictions: map[string][]work.Time{}, desired: map[string]int{}, shedding: map[int]shedPeriod{}}
	p.sched = v
	return v
}

func (v *invariants) Step(now work.Time, ev event.Event) []event.Command {
	out := v.scheduler.Step(now, ev)
	if err := v.pool.control.Fault(); err != nil {
		v.violation = cmp.Or(v.violation, err.Error())
	}
	for _, c := range out {
		if x, ok := c.(event.SetDesiredWorkers); ok {
			v.desired[x.Class] = x.Workers
		}
		if x, ok := c.(event.RejectRequest); ok && strings.Contains(x.Reason.Msg, "is overloaded") {
			v.violation = cmp.Or(v.violation, v.checkShed(now, v.pool.requests[x.Request].Model))
		}
		if x, ok := c.(event.Transition); ok && x.Phase == phase.Stopping && v.pool.workers[x.Worker] != nil {
			if e := v.pool.workers[x.Worker].engines[x.EngineName]; e != nil && e.Started() {
				v.violation = cmp.Or(v.violation, v.checkStop(now, e, x.Reason))
			}
		}
	}
	return out
}

// checkShed allows a model to shed for longer than a start takes only at its limit of replicas, or while a worker of its
// width has been asked for.
func (v *invariants) checkShed(now work.Time, model int) string {
	m := &v.pool.traffic.Models[model]
	replicas, present := 0, map[string]int{}
	for _, e := range v.pool.engines {
		if e.spec == m {
			replicas++
		}
	}
	for _, w := range v.pool.workers {
		present[w.Class]++
	}
	isExcused := replicas >= max(m.MaxReplicas, 1)
	for class, n := range v.desired {
		gpus, _, _ := strings.Cut(class, "-")
		isExcused = isExcused || n > present[class] && parseNumericName(gpus) >= m.devices()
	}
	if isExcused {
		delete(v.shedding, model)
		return ""
	}
	start, period := v.pool.costs.times(m).Start, v.shedding[model]
	if period.last == 0 || now.Sub(period.last) > start {
		period.first = now
	}
	v.shedding[model] = shedPeriod{period.first, now}
	if now.Sub(period.first) > start {
		return fmt.Sprint("a model shed requests without asking for a worker: ", model, " at ", now.Sub(epoch).Round(time.Second))
	}
	return ""
}

func (v *invariants) checkStop(now work.Time, e *simEngine, why event.Reason) string {
	name := event.ModelOf(e.startCmd.EngineName)
	if slices.ContainsFunc(v.pool.engines, func(x *simEngine) bool {
		return x != e && x.spec == e.spec && x.Started() && x.Desired() != phase.Cold
	}) {
		return ""
	}
	makesRoom := why.ForModel != "" && (why.Code == event.Resized || why.Code == event.Moved)
	isExcused := why.Code == event.Failed || why.Code == event.Changed || why.ForModel == name || makesRoom
	if e.spec.MinReplicas > 0 && now >= v.minimumFrom && !isExcused {
		return fmt.Sprint("the last minimum replica was stopped: ", name, " ", why)
	}
	if why.Code == event.GPUMemory && why.ForModel != name && v.pool.reader.HasSpareGPUs(poolName, work.Request{GPUs: len(e.gpus)}) {
		v.evictions[name] = append(slices.DeleteFunc(v.evictions[name], func(at work.Time) bool { return now.Sub(at) > time.Hour }), now)
		if len(v.evictions[name]) > 2 {
			return fmt.Sprint("a model was evicted repeatedly beside a free GPU: ", name, " at ", now.Sub(epoch).Round(time.Second))
		}
	}
	return ""
}

// judge fails the test if a seed has a violation that is not in the list of known failures, or lacks one that is. A known
// failure must be the same to the request, except on a machine that computes differently, where its kind must be.
func judge(t *testing.T, seed uint64, violation string, story any) {
	t.Helper()
	known, listed := exemptions.Seed(t, seed)
	kind, _, _ := strings.Cut(known, ":")
	isExact := !listed || readRecording(t, scoreboardFile).floatingPoint == floatingPoint()
	switch {
	case listed && violation == "" && isExact:
		t.Errorf("seed %d passes now: delete it from %s", seed, exemptions.File)
	case listed && violation == known, !isExact && strings.HasPrefix(violation, kind):
		t.Logf("seed %d, a known failure: %s", seed, violation)
	case violation != "":
		t.Errorf("seed %d: %s: %v", seed, violation, story)
	}
}

// violations joins those that are not "", so that a known failure hides no other.
func violations(all ...string) string { return strings.Join(without(all, ""), "; ") }

// moreFailures is the violation of a run that fails more requests than its opponent, or "".
func moreFailures(ours, theirs int) string {
	if ours <= theirs {
		return ""
	}
	return fmt.Sprintf("requests failed: %d, and %d for the opponent", ours, theirs)
}

// TestInvariantsWithTTLsAndMinimumCopies gives drawn servers what the baselines cannot run.
func TestInvariantsWithTTLsAndMinimumCopies(t *testing.T) {
	seeds := uint64(40)
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 55))
		d := drawDays(rng, seed)
		d.traffic.Requests = d.traffic.Requests[:min(len(d.traffic.Requests), 500)]
		for i := range d.traffic.Models {
			d.traffic.Models[i].TTL = oneOf(rng, 0, 5*time.Minute, time.Hour)
		}
		if m := &d.traffic.Models[0]; seed%2 == 0 {
			m.MinReplicas, m.MaxReplicas = min(1+rng.IntN(2), d.gpus/m.devices()), 2
		}
		p := d.pool(rng, teamObjectives)
		v := watchInvariants(p)
		p.run()
		judge(t, seed, v.violation, d)
	}
}

func TestInvariantsCatchViolations(t *testing.T) {
	traffic := Poisson(1, 1, 1, time.Minute)
	p := newPool(traffic, 2, ClusterConfig{HostMiB: 1 << 20}, teamObjectives)
	v := watchInvariants(p)
	p.run()
	evict := func() string { return v.checkStop(p.now, p.engines[0], event.Reason{Code: event.GPUMemory}) }
	unittest.Equal(t, "two evictions", evict()+evict(), "")
	unittest.Contains(t, "a third", evict(), "beside a free GPU")
	traffic.Models[0].MinReplicas = 1
	unittest.Contains(t, "of a minimum replica", evict(), "last minimum replica")

	shed := func() (all string) {
		for i := range 60 {
			all += v.checkShed(p.now.Add(time.Duration(i)*10*time.Second), 0)
		}
		return all
	}
	unittest.Equal(t, "shedding at the limit of replicas", shed(), "")
	traffic.Models[0].MaxReplicas = 4
	unittest.Contains(t, "below it", shed(), "without asking for a worker")
	v.desired["1"] = 3
	unittest.Equal(t, "with a worker asked for", shed(), "")
}
