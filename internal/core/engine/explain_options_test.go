package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// advisedPool is a full pool whose users do what they are told, each in a copy of it.
type advisedPool struct {
	fullPool
	t    *testing.T
	seed uint64
	met  map[string]int

	failures *[]error
}

func (a advisedPool) failf(format string, args ...any) {
	*a.failures = append(*a.failures, fmt.Errorf(format, args...))
}

func newAdvisedPool(t *testing.T, seed uint64, met map[string]int) advisedPool {
	a := advisedPool{newFullPool(seed, nil), t, seed, met, new([]error)}
	a.e.Follow(nil)
	if seed%3 == 0 {
		main := a.e.pools.All[0].Pool
		main.Hosts = []string{"h*"}
		a.step(SetPools{[]work.Pool{main, {Name: "spare", Hosts: []string{"spare"}, Mode: work.Dynamic, OnKubernetes: a.hasPods}}})
		host := gpu.HostInfo{Name: "spare", CPUMilli: 16000, MemMiB: 1 << 20, GPUs: []gpu.GPUInfo{{ID: "s", Model: "T4"}}}
		a.step(Inventory{Site: "other", Hosts: []gpu.HostInfo{host}})
	}
	if seed%4 < 2 {
		a.step(SetTenant{work.Tenant{Name: "c", GuaranteeGPUs: 4, LimitGPUs: 6}})
	}
	if seed%5 < 2 {
		floor := work.Floor{GPUs: 2, Needed: a.rng.IntN(3), Busy: seed%2 == 0, Request: work.Request{GPUs: 1}}
		a.step(SetFloor{Pool: "p", Floor: &floor})
		a.try(func() {
			a.submit(work.Spec{Tenant: "a", Priority: work.Normal, Request: work.Request{GPUs: 7}}, time.Hour)
		})
	}
	if seed%8 == 4 { // It needs some of c's guarantee.
		a.submit(work.Spec{Tenant: "b", Priority: work.Normal, Request: work.Request{GPUs: 5}, Elastic: work.Elastic{NoPreempt: true}}, time.Hour)
	}
	if seed%16 == 8 { // A borrower has just started when c claims its guarantee.
		a.submit(work.Spec{Tenant: "b", Priority: work.Normal, Request: work.Request{GPUs: 6}}, time.Hour)
		a.submit(work.Spec{Tenant: "c", Priority: work.Normal, Request: work.Request{GPUs: 4}}, time.Hour)
	}
	return a
}

// disturb adds what fullPool.act draws too seldom: lasting cordons, near bookings, parked tasks, leases, and claims to
// a guarantee.
func (a advisedPool) disturb() {
	switch r := a.rng; r.IntN(16) {
	case 0:
		a.step(SetGPUVerdict{GPU: r.IntN(4), Action: pickOf(r, "", gpu.VerdictCordon, gpu.VerdictCordon), By: "an admin"})
	case 1:
		a.step(Book{Tenant: pickOf(r, "a", "b"), Pool: "p", GPUs: 1 + r.IntN(2), From: a.now.Add(a.minutes(600)), Duration: time.Hour, By: "its owner", Operator: false, Kind: ""})
	case 2:
		s := work.Spec{Tenant: "b", Class: work.Interactive, Request: work.Request{GPUs: 1}}
		s.OnIdle = work.IdlePark
		a.step(Park{Task: a.submit(s, 99*time.Hour), By: "its owner"})
	case 3:
		a.step(Submit{work.Spec{Tenant: "a", Pool: "p", Priority: work.Normal, Request: work.Request{GPUs: 1}, LeaseTTL: time.Minute}})
	case 4, 5:
		s := work.Spec{Tenant: "a", Priority: work.Normal, Request: work.Request{GPUs: 2}}
		s.NoPreempt = r.IntN(2) == 0
		a.submit(s, time.Hour)
		a.submit(work.Spec{Tenant: "c", Priority: work.Normal, Request: work.Request{GPUs: 2}}, 10*time.Minute)
	}
}

func (a advisedPool) snapshot() []byte {
	state, err := a.e.Snapshot()
	if err != nil {
		a.t.Fatal(err)
	}
	return state
}

func (a advisedPool) copyOf(state []byte) *harness {
	e, err := Restore(a.e.env.Cfg, state)
	if err != nil {
		a.t.Fatal(err)
	}
	e.env.RecoveryGraceEnd = 0
	for _, t := range a.e.Tasks() { // A snapshot lacks the time of the next search for victims, so all would be due at once.
		if t.InQueue && t.NextPreemptAt > a.now {
			e.env.Tasks[t.ID].NextPreemptAt = t.NextPreemptAt
			e.env.Timers.Add(t.NextPreemptAt, timer.Preempt, work.Owner{Task: t.ID})
		}
	}
	return &harness{e: e, now: a.now, runs: maps.Clone(a.runs), ends: maps.Clone(a.ends), started: map[work.TaskID]work.Time{}}
}

// follow applies a remedy as its wording says, and returns the task that should start.
func (m *harness) follow(t *Task, r remedy.Remedy) work.TaskID {
	s := *t.Spec
	switch r.Kind {
	case remedy.TimeLimit:
		m.step(ChangeSpec{Task: r.Task, MaxRuntime: &r.Limit})
		return t.ID
	case remedy.Release:
		m.step(Hold{Task: r.Task})
		return t.ID
	case remedy.NoFloor:
		m.step(SetTenant{work.Tenant{Name: work.ModelsTenant, ZeroGuarantee: true}})
		m.cancelAll((*Task).IsModelWorker) // The endpoint drains them between two requests.
		return t.ID
	case remedy.StopServers:
		servers := m.e.explainer.OwnServersInTheWay(m.e.env.Tasks[t.ID]).Tasks
		m.cancelAll(func(x *Task) bool { return x.ID != t.ID && (x.IsQueued() || x.WakeRequested) }) // It is then its turn.
		m.cancelAll(func(x *Task) bool { return slices.Contains(servers, x) })
		return t.ID
	case remedy.Requeue:
		s.Requeue = new(true)
	case remedy.GiveBack:
		s.Revocable = true
		s.Grace = r.Limit
	case remedy.Preemptible:
		s.NoPreempt = false
	case remedy.SmallerRequest:
		s.Request = *r.Request
	case remedy.AnyGPUModel:
		s.Request.Models = nil
	case remedy.OtherPool:
		s.Pool = r.Name
	}
	m.step(Cancel{Task: t.ID})
	return m.step(Submit{s})
}

// waitHasAnEnd reports whether a task needs the end of no server. The models' floor may have taken a freed GPU.
func (m *harness) waitHasAnEnd(t *Task) bool {
	_, at := m.e.explainer.FitAtLast(t, func(l *Lease) work.Time {
		if m.e.env.RunsToCompletion(l.OwningTask) || m.e.pools.WithinGuarantee(t) && m.e.placer.BorrowsGuaranteeOf(t, l) {
			return m.now
		}
		return m.e.backfill.ExpectedEnd(l)
	}, filter.ByLimit, filter.ByFloor)
	return at < state.Never && m.e.placer.WhyBlocked(t).Code != work.WaitGuarantee
}

func (m *harness) cancelAll(matches func(*Task) bool) {
	for _, t := range slices.DeleteFunc(m.e.Tasks(), func(t *Task) bool { return t.HasEnded() || !matches(t) }) {
		m.step(Cancel{Task: t.ID})
	}
}

// remove takes away what a task was told that it waits for.
func (m *harness) remove(t *Task, why explain.Cause) {
	switch why.Obstacle {
	case filter.ByNothing:
		m.e.pools.RequestPassInAllPools()
		m.step(Tick{})
	case filter.ByGate:
		m.step(Hold{Task: t.ID})
	case filter.ByLimit:
		for _, tenant := range m.e.Tenants() {
			if (tenant.Name == t.Tenant()) == (why.Code == work.WaitLimit) {
				m.step(SetTenant{work.Tenant{Name: tenant.Name}})
			}
		}
	case filter.ByBooking:
		for _, b := range m.e.Bookings() {
			if strings.Contains(why.Msg, b.From.Text()+" to "+b.To.Text()) {
				m.step(Unbook{ID: b.ID})
			}
		}
	case filter.ByParkedTask:
		m.cancelAll((*Task).IsParked)
	case filter.ByReservation: // The next task would inherit the reservation.
		m.cancelAll(func(o *Task) bool { return o.ID != t.ID && o.InQueue })
	case filter.ByFloor:
		m.step(SetFloor{Pool: "p"})
	case filter.ByMinRuntime:
		m.pass(t.QueuedAt.Add(testMinRuntime + time.Second))
		m.step(Tick{})
	case filter.ByHardware:
		for _, g := range m.e.GPUs() {
			m.step(SetGPUVerdict{GPU: g.Number, By: "an admin"})
		}
	case filter.ByRunningTasks:
		m.cancelAll(func(o *Task) bool { return o.ID != t.ID })
		m.pass(m.now.Add(testGrace))
	}
}

func (a advisedPool) tryAllAdvice() {
	state := a.snapshot()
	adviser := a.copyOf(state).e // A copy lacks the cached predictions, so the advice must come from one too.
	for _, t := range adviser.Tasks() {
		if t.IsQueued() && !t.IsModelWorker() {
			a.tryAdvice(adviser, t, state)
			_, _ = a.e.Explain(t.ID) // This must change no later decision.
		}
	}
	a.tryGuarantee(state)
}

// tryGuarantee asks for a model worker, as a request does, and follows the advice that an admin gets if jobs are in its way.
func (a advisedPool) tryGuarantee(state []byte) {
	m := a.copyOf(state)
	if m.e.pools.All[0].Floor == nil {
		m.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}}})
	}
	m.cancelAll((*Task).IsModelWorker)
	worker := m.e.env.Tasks[m.submit(*m.e.trialWorker("p", work.Request{GPUs: 1}).Spec, 99*time.Hour)]
	jobs := m.e.JobsInTheWay(worker.ID)
	if jobs.AdvisedGPUs == 0 {
		return
	}
	a.met["remedy: "+string(remedy.GuaranteeModels)]++
	m.step(SetTenant{work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: float64(jobs.AdvisedGPUs)}})
	if m.pass(jobs.GuaranteeBy + 1); worker.StartedAt == 0 { // pass stops short of what happens at the instant that it is given.
		a.failf("seed %d at %s: a guarantee was to start a worker by %s: %s", a.seed, a.now.Text(), jobs.GuaranteeBy.Text(), m.e.StateReason(worker).Msg)
	}
}

func (a advisedPool) tryAdvice(adviser *Engine, t *Task, state []byte) {
	x, _ := adviser.Explain(t.ID)
	told := fmt.Sprintf("seed %d at %s: task %d (%s) is told %q", a.seed, a.now.Text(), t.ID, t.Request(), x.Reason.Msg)
	for _, r := range slices.Concat(x.Options.Remedies, x.Alternatives.Remedies) {
		a.met["remedy: "+string(r.Kind)]++
		m := a.copyOf(state)
		switch after := m.e.env.Tasks[m.follow(t, r)]; {
		case m.err != nil:
			a.failf("%s; the remedy %q is refused: %v", told, r.Kind, m.err)
		case r.Kind == remedy.Release && !after.Gated():
		case r.Kind == remedy.StopServers && after.IsQueued() && m.waitHasAnEnd(after):
		case after.IsQueued():
			a.failf("%s; after the remedy %q it still waits: %s", told, r.Kind, m.e.StateReason(after).Msg)
		}
	}
	shown := x.Alternatives.After(x.Options.After(x.Reason, work.RoleAdmin), work.RoleAdmin).Msg
	if t.Spec.AdoptedWorkload != "" && strings.Contains(shown, "--") {
		a.failf("seed %d: a pod is told of a flag: %s", a.seed, shown)
	}

	why, m := adviser.explainer.WhyWaiting(t), a.copyOf(state)
	a.met["cause: "+string(why.Obstacle)]++
	m.remove(t, why)
	if after := m.e.env.Tasks[t.ID]; after.IsQueued() && m.e.StateReason(after) == why.Reason {
		a.failf("%s, and the same without that cause (%s)", told, why.Obstacle)
	}
}

// play draws a day or so, inspects the pool now and then, and returns its last state.
func (a advisedPool) play(inspect func(advisedPool)) []byte {
	for i := 0; i < 60 && a.err == nil; i++ {
		if i%8 == 0 {
			a.step(Tick{})
			inspect(a)
		}
		a.pass(a.now.Add(pickOf(a.rng, time.Second, a.minutes(10), a.minutes(60))))
		a.try(a.disturb)
		a.act()
	}
	if err := cmp.Or(a.err, a.e.Check()); err != nil {
		a.t.Errorf("seed %d: %v", a.seed, err)
	}
	return a.snapshot()
}

// TestAdviceWorks follows every remedy that a waiting task is shown, and removes every cause that it is told of.
func TestAdviceWorks(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	met := map[string]int{}
	draws := max(hosttest.Scaled(t, 200), 40) // Fewer do not meet every kind.
	unseenFailures := 0
	for _, seed := range exemptions.Seeds(t, *firstLab, draws) {
		a := newAdvisedPool(t, seed, met)
		explained := a.play(advisedPool.tryAllAdvice)
		if !bytes.Equal(explained, newAdvisedPool(t, seed, nil).play(func(advisedPool) {})) {
			t.Errorf("seed %d: explaining changed a decision", seed)
		}
		err := errors.Join(*a.failures...)
		if _, isListed := exemptions.Seed(t, seed); isListed || *firstLab == 0 {
			exemptions.Judge(t, seed, err)
		} else if err != nil {
			unseenFailures++
			t.Log(err)
		}
	}
	exemptions.UsePercent(t, "advice-fails-on-unseen-seeds", unseenFailures, draws)
	t.Log(met)
	delete(met, "cause: "+string(filter.ByNothing)) // It is rare, and the scheduler would do better without it.
	const remedies, causes = 11, 9
	if len(met) != remedies+causes {
		t.Errorf("want %d kinds of remedy and %d of cause, and met %q", remedies, causes, slices.Sorted(maps.Keys(met)))
	}
}
