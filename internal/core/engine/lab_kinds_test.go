package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const smallKind, largeKind = "T4", "H100-80GB"

// kindRules are a mixed lab's hardware and rules. Its methods say what the manual does, without the engine's code.
type kindRules struct {
	gpus        map[string]int
	defaultKind string
	maxRun      map[string]time.Duration // by kind
	studentsRun time.Duration            // on the large kind
	defaultRun  time.Duration
}

// studentTenant is the tenant that is in the group.
const studentTenant = "c"

func drawKindRules(r *rand.Rand) kindRules {
	return kindRules{
		gpus:        map[string]int{smallKind: pickOf(r, 1, 2, 4), largeKind: pickOf(r, 2, 4)},
		defaultKind: pickOf(r, smallKind, smallKind, largeKind),
		maxRun:      map[string]time.Duration{smallKind: pickOf(r, 3*time.Hour, 72*time.Hour), largeKind: pickOf(r, 2*time.Hour, 5*time.Hour)},
		studentsRun: pickOf(r, 30*time.Minute, 90*time.Minute),
		defaultRun:  pickOf(r, time.Hour, 4*time.Hour),
	}
}

func (k kindRules) addTo(p *work.Pool) {
	p.DefaultKind = k.defaultKind
	p.TimeLimits = append([]work.TimeLimit{
		{Tenants: []string{"@students"}, Kind: "h100", MaxRun: k.studentsRun},
		{Kind: "H100", MaxRun: k.maxRun[largeKind]},
		{MaxRun: k.maxRun[smallKind], DefaultRun: k.defaultRun},
	}, p.TimeLimits...)
}

func (k kindRules) limitOn(kind, tenant string) time.Duration {
	if kind == largeKind && tenant == studentTenant {
		return k.studentsRun
	}
	return k.maxRun[kind]
}

// typed is what a user would have to type to get what the defaults give.
func (k kindRules) typed(e *Engine, ev Event) Event {
	holds := func(kind, tenant string, r work.Request) bool {
		limit, isLimited := e.quota.Tenant(tenant).LimitModels["H100"]
		return r.GPUs <= k.gpus[kind] && (kind == largeKind || r.GPUMemMiB < 16<<10 && r.Profile == "") &&
			(kind == smallKind || !isLimited || float64(r.GPUs) <= limit)
	}
	switch ev := ev.(type) {
	case Book:
		if holds(k.defaultKind, ev.Tenant, work.Request{GPUs: ev.GPUs}) {
			ev.Kind = k.defaultKind
		}
		return ev
	case Submit:
		s, limit := &ev.Spec, time.Duration(1<<62)
		named := s.Request.Models
		s.Request.Models = slices.DeleteFunc([]string{smallKind, largeKind}, func(kind string) bool {
			return !holds(kind, s.Tenant, s.Request) || named != nil && !slices.Contains(named, kind)
		})
		if named == nil && slices.Contains(s.Request.Models, k.defaultKind) {
			s.Request.Models = []string{k.defaultKind}
		} else if len(s.Request.Models) == 0 {
			s.Request.Models = named // It is refused.
		}
		for _, kind := range s.Request.Models {
			limit = min(limit, k.limitOn(kind, s.Tenant))
		}
		if s.MaxRuntime == 0 && s.Class == work.Training && k.defaultRun < limit {
			s.MaxRuntime = k.defaultRun
		}
		s.Groups = e.quota.Tenant(s.Tenant).Groups
		return ev
	}
	return ev
}

// mixedLab is a lab whose server has two kinds of GPU.
type mixedLab struct {
	*lab
	rules kindRules
	facts []string // since it was set up
}

// newMixedLab draws a lab. configure puts some of its rules into the pool.
func newMixedLab(seed uint64, installed work.Pool, configure func(kindRules, *work.Pool)) *mixedLab {
	cfg := testConfig()
	cfg.KeepEnded = 50
	l := &mixedLab{lab: &lab{
		neighbourhood: &neighbourhood{harness: newHarness(seed, cfg, nil)},
		leftAt:        map[work.TaskID]work.Time{},
		checked:       map[string]int{},
		broken:        map[string]error{},
	}}
	r := l.rng
	installed.ReserveAfter = pickOf(r, 0, 6*time.Hour)
	l.rules, l.settings = drawKindRules(r), drawLabPool(r, installed)
	configure(l.rules, &l.settings)
	l.setUp(l.settings, 0, 0, work.Tenant{Name: "a"}, drawLabTenant(r, "b"), drawLabTenant(r, "c"), drawLabTenant(r, "d"))
	host := gpu.HostInfo{Name: "h", CPUMilli: 64000, MemMiB: 512 << 10}
	for _, kind := range []string{smallKind, largeKind} {
		for i := range l.rules.gpus[kind] {
			host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: fmt.Sprint(kind, i), Model: kind})
		}
	}
	l.step(Inventory{Site: "test", Hosts: []gpu.HostInfo{host}})
	l.sampledAt, l.rewrite = l.now, withDefaults
	return l
}

// round is the members' next actions, and the wait after them. Some name a kind, or need the large one.
func (l *mixedLab) round() {
	l.try(l.act) // A notebook that its user wakes may be requeued at once for a booking.
	if s := l.plainJob(); l.e.Pools()[0].Waiting < 6 && l.rng.IntN(2) == 0 {
		s.Request = pickOf(l.rng, work.Request{GPUs: 1, Models: []string{largeKind}}, work.Request{GPUs: 1, Models: []string{smallKind}},
			work.Request{GPUs: 1, Models: []string{smallKind, largeKind}}, work.Request{GPUs: 1, GPUMemMiB: 60 << 10}, work.Request{Profile: "3g.40gb"})
		s.Array = pickOf(l.rng, nil, nil, &work.Array{First: 1, Last: 2})
		l.trySubmit(s, l.minutes(400))
	}
	l.wait(l.minutes(30))
}

func (l *mixedLab) recordFacts() []string {
	l.e.Follow(func(f Fact) {
		text, err := json.Marshal(f)
		l.err = errors.Join(l.err, err)
		l.facts = append(l.facts, fmt.Sprint(l.now.Text(), " ", f.Kind(), " ", string(text)))
	})
	for i := 0; i < 60 && l.err == nil; i++ {
		l.round()
	}
	return l.facts
}

func (l *mixedLab) result() error {
	return errors.Join(append(slices.Collect(maps.Values(l.broken)), l.err, l.e.Check())...)
}

func mixedLabCount(t *testing.T) uint64 {
	if testing.Short() {
		return 12
	}
	return uint64(hosttest.Scaled(t, 150))
}

func compareFacts(t *testing.T, seed uint64, got, want *mixedLab) {
	t.Helper()
	a, b := append(got.recordFacts(), "the end"), append(want.recordFacts(), "the end")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			t.Errorf("seed %d: fact %d is\n%s\nwant\n%s", seed, i, a[i], b[i])
			return
		}
	}
	if err := errors.Join(got.result(), want.result()); err != nil || len(a) < 20 {
		t.Errorf("seed %d: after %d facts: %v", seed, len(a), err)
	}
}

// PlayTypedDefaults is the body of TestDefaultsAreNoNewPolicy.
func PlayTypedDefaults(t *testing.T, installed work.Pool) {
	for seed := range mixedLabCount(t) {
		withRules := newMixedLab(seed, installed, kindRules.addTo)
		byHand := newMixedLab(seed, installed, func(k kindRules, p *work.Pool) {
			k.defaultKind, k.defaultRun = "", 0
			k.addTo(p)
		})
		byHand.rewrite = func(ev Event) Event { return byHand.rules.typed(byHand.e, ev) }
		for _, l := range []*mixedLab{withRules, byHand} {
			l.step(SetGroups{Tenant: studentTenant, Groups: []string{"@students"}})
		}
		compareFacts(t, seed, withRules, byHand)

		noRules := func(kindRules, *work.Pool) {}
		bare := newMixedLab(seed, installed, noRules)
		bare.rewrite = nil
		compareFacts(t, seed, newMixedLab(seed, installed, noRules), bare)
	}
}

// PlayKindLimits is the body of TestNoTaskOutrunsItsKindsLimit.
func PlayKindLimits(t *testing.T, installed work.Pool) {
	reached := map[string]int{}
	for seed := range mixedLabCount(t) {
		l := newMixedLab(seed, installed, func(k kindRules, p *work.Pool) {
			if seed%2 == 0 {
				k.defaultKind, k.defaultRun = "", 0
			}
			k.addTo(p)
		})
		l.step(SetGroups{Tenant: studentTenant, Groups: []string{"@students"}})
		for i := 0; i < 100 && l.err == nil; i++ {
			l.round()
			for _, task := range l.e.Tasks() {
				if task.IsRunning() && l.rng.IntN(20) == 0 {
					l.try(func() {
						l.step(ChangeSpec{Task: task.ID, MaxRuntime: new(pickOf(l.rng, 0, 4*time.Hour, 70*time.Hour))})
					})
				}
				if task.IsRunning() {
					got := l.e.env.GPUAt(task.CurrentLease.Parts[0].Slices[0].GPU).Model
					l.expect("kind", task.Kind == got, "task %d runs on %s, and says %s", task.ID, got, task.Kind)
				}
				if used, limit := task.LimitUsed(l.now), l.rules.limitOn(task.Kind, task.Tenant()); task.Kind != "" && used >= limit {
					reached[task.Kind]++
					// A task whose warning came late, after a wake or a change of its limit, still gets the ten minutes.
					l.expect("limit", used <= limit+10*time.Minute, "task %d of %s has run for %s on %s", task.ID, task.Tenant(), used, task.Kind)
				}
			}
		}
		if err := l.result(); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	if len(reached) < 2 {
		t.Errorf("tasks reached the limits of only these kinds: %v", reached)
	}
}

// PlayMaintenance is the body of TestNoTaskStartsDuringMaintenance.
func PlayMaintenance(t *testing.T, installed work.Pool) {
	checked, broken := map[string]int{}, map[string]int{}
	for seed := range mixedLabCount(t) {
		l := newMixedLab(seed, installed, func(k kindRules, p *work.Pool) {
			if seed%2 == 0 {
				k.addTo(p)
			}
		})
		l.playMaintenance()
		if err := l.result(); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		l.tally(checked, broken)
	}
	t.Logf("checks: %v", checked)
	if len(checked) < 4 {
		t.Error("a property was never checked")
	}
}

func (l *mixedLab) playMaintenance() {
	l.step(SetTenant{work.Tenant{Name: "maintenance", LimitGPUs: 1}})
	l.step(SetTenant{work.Tenant{Name: work.ModelsTenant}})
	l.try(func() { l.step(SetTenant{work.Tenant{Name: "a", GuaranteeGPUs: 1}}) })
	floor := l.rng.IntN(2)
	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: floor, Needed: floor, Request: work.Request{GPUs: 1}}})
	var worker *Task
	round := func() {
		if worker == nil || worker.HasEnded() {
			labels := map[string]string{work.WorkerLabel: "1"}
			worker = l.trySubmit(work.Spec{Tenant: work.ModelsTenant, Class: work.Inference, Request: work.Request{GPUs: 1}, Elastic: work.Elastic{Labels: labels}}, 999*time.Hour)
		}
		l.round()
	}
	for range 15 {
		round()
	}

	from := l.now.Add(pickOf(l.rng, 0, l.minutes(300)))
	to := from.Add(3*time.Hour + l.minutes(120))
	for _, b := range l.e.Bookings() {
		l.step(Unbook{ID: b.ID})
	}
	l.step(BookAll{Tenant: "maintenance", Pool: "p", From: from, Duration: to.Sub(from), Operator: true})
	startsAfter := 0
	l.e.Follow(func(f Fact) {
		if s, ok := f.(StateChanged); ok && s.State == work.StateRunning && l.now >= from {
			l.expect("no start", l.now >= to, "task %d of %s starts or wakes", s.Task, l.e.Task(s.Task).Tenant())
			startsAfter++
		}
	})
	for l.now < to.Add(2*time.Hour) && l.err == nil {
		round()
		if l.now < from.Add(90*time.Minute) || l.now >= to { // Jobs get their notice and their minimum run time.
			continue
		}
		l.expect("kept", slices.ContainsFunc(l.e.Bookings(), func(b work.Booking) bool { return b.All && len(b.GPUs) == len(l.e.GPUs()) }), "it has shrunk")
		for _, t := range l.e.Tasks() {
			l.expect("empty", !t.IsRunning() || t.Spec.NoPreempt, "task %d of %s still runs", t.ID, t.Tenant())
		}
	}
	l.expect("resumed", startsAfter > 0, "nothing has started since the window")
}
