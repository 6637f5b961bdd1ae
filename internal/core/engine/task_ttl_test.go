package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ttlOracle adds up, task by task and from the facts alone, how long other tenants held every GPU
// while a task for one GPU could have started.
type ttlOracle struct {
	e       *Engine
	at      work.Time
	blocked []work.TaskID // since at
	waited  map[work.TaskID]time.Duration
}

// see is called after each fact. Only the last call at each instant decides who is blocked from then on.
func (o *ttlOracle) see(Fact) {
	for _, id := range o.blocked {
		o.waited[id] += o.e.env.Now.Sub(o.at)
	}
	o.at, o.blocked = o.e.env.Now, o.blocked[:0]
	holders, free := map[string]bool{}, false
	for _, g := range o.e.GPUs() {
		free = free || len(g.Allocations) == 0
		for _, h := range g.Allocations {
			holders[h.Tenant] = true
		}
	}
	ahead := map[work.TaskID]int{} // queued tasks of each array with a lower number
	for t := range o.e.TasksAfter(0) {
		if t.State != work.Queued || t.PendingDependencies > 0 || free || holders[t.Spec.Tenant] {
			continue
		}
		ahead[t.Array]++
		if t.Array == 0 || ahead[t.Array] <= t.Spec.Array.Limit {
			o.blocked = append(o.blocked, t.ID)
		}
	}
}

// playTTL submits random tasks and arrays of some tenants, and checks every expiry against the
// oracle. It returns how many tasks expired, and how many waited longer than their TTL and did not.
func playTTL(seed uint64, gpus int, tenants []string) (expired, spared int, err error) {
	m := newHarness(seed, Config{Models: testModels}, nil)
	var all []work.Tenant
	for _, name := range tenants {
		all = append(all, work.Tenant{Name: name})
	}
	m.setUp(work.Pool{TTL: time.Hour}, 1, gpus, all...)
	o := &ttlOracle{e: m.e, waited: map[work.TaskID]time.Duration{}}
	m.e.Follow(o.see)
	for range 30 {
		s := work.Spec{Tenant: pickOf(m.rng, tenants...), Request: work.Request{GPUs: 1}, TTL: pickOf(m.rng, time.Hour, 20*time.Minute)}
		runs := time.Duration(1+m.rng.IntN(90)) * time.Minute
		if m.rng.IntN(4) == 0 {
			s.Array = &work.Array{Last: 4, Limit: 1 + m.rng.IntN(2)}
			for i := range work.TaskID(5) {
				m.runs[m.e.LastTask()+1+i] = runs
			}
		}
		m.submit(s, runs)
		m.pass(m.now.Add(time.Duration(m.rng.IntN(30)) * time.Minute))
	}
	m.pass(m.now.Add(1000 * time.Hour))
	for _, t := range m.e.Tasks() {
		switch waited := o.waited[t.ID]; {
		case t.State == work.Expired && waited == t.Spec.TTL:
			expired++
		case t.State != work.Succeeded || waited > t.Spec.TTL:
			return 0, 0, fmt.Errorf("task %d is %s after waiting %s for other tenants, with a TTL of %s", t.ID, t.State, waited, t.Spec.TTL)
		case t.StartedAt.Sub(t.Submitted) > t.Spec.TTL:
			spared++
		}
	}
	return expired, spared, m.err
}

// TestTTLCountsOtherTenants: a task expires exactly when it has waited its TTL for other tenants.
func TestTTLCountsOtherTenants(t *testing.T) {
	for _, tenants := range [][]string{{"a"}, {"a", "b"}, {"a", "b", "c"}} {
		var expired, spared int
		for seed := range uint64(30) {
			x, s, err := playTTL(seed, 1+int(seed%3), tenants)
			if err != nil {
				t.Fatalf("tenants %v, seed %d: %v", tenants, seed, err)
			}
			expired, spared = expired+x, spared+s
		}
		if spared == 0 || (expired > 0) != (len(tenants) > 1) {
			t.Errorf("tenants %v: %d tasks expired, and %d outlived their TTL behind their own work", tenants, expired, spared)
		}
	}
}

// TestTTLInLargePool: where stopwatches are updated once a second, a TTL is off by no more than that.
func TestTTLInLargePool(t *testing.T) {
	const hosts = control.MaxItemsForExactTTL/8 + 1
	m := newHarness(1, Config{Models: testModels}, nil)
	m.setUp(work.Pool{TTL: time.Hour}, hosts, 8, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
	one := func(tenant string) work.Spec { return work.Spec{Tenant: tenant, Request: work.Request{GPUs: 1}} }
	for range 8 * hosts {
		m.submit(one("a"), 5*time.Hour)
	}
	impatient := one("b")
	impatient.TTL = time.Hour
	own, other := m.submit(one("a"), time.Minute), m.submit(impatient, time.Minute)
	start := m.now
	m.pass(start.Add(time.Minute))
	if x := m.e.Expiring(); len(x) != 1 || x[0].At != m.e.Task(other).QueueExpiresAt() || x[0].TTL != time.Hour {
		t.Errorf("got %+v, want only the task behind another tenant to be expiring", x)
	}
	m.pass(start.Add(4 * time.Hour))
	if x := m.e.Task(other); x.State != work.Expired || x.Ended.Sub(start) < time.Hour || x.Ended.Sub(start) > time.Hour+control.TTLResolution {
		t.Errorf("the task behind another tenant is %s after %s", x.State, x.Ended.Sub(start))
	}
	if x := m.e.Task(own); x.State != work.Queued || x.QueueExpiresAt() != 0 {
		t.Errorf("the task behind its own tenant is %s and expires at %s", x.State, x.QueueExpiresAt().Text())
	}
}

// TestTasksInOrder: paging through the tasks in either direction skips those that are forgotten.
func TestTasksInOrder(t *testing.T) {
	cfg := testConfig()
	cfg.KeepEnded = 10
	m := newHarness(1, cfg, nil)
	m.setUp(work.Pool{}, 1, 8, work.Tenant{Name: "a"})
	for i := range 200 {
		m.submit(work.Spec{Tenant: "a", Request: work.Request{GPUs: 1}}, time.Duration(1+1000*(i%50/49))*time.Minute)
		m.pass(m.now.Add(time.Minute))
		all, from := m.e.Tasks(), work.TaskID(m.rng.IntN(i+2))
		got := slices.Collect(m.e.TasksBefore(from + 1))
		slices.Reverse(got)
		got = slices.AppendSeq(got, m.e.TasksAfter(from))
		if !slices.Equal(got, all) || len(m.e.taskStore.IDs) > 2*len(all) {
			t.Fatalf("around task %d: got %d tasks from %d numbers, want %d", from, len(got), len(m.e.taskStore.IDs), len(all))
		}
	}
}
