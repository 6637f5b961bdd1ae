package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// harness is an engine with a fake site that answers at once. Each process exits after the run time given for its
// task.
type harness struct {
	rng     *rand.Rand
	e       *Engine
	ledger  *HistoryChecker // nil = not kept
	now     work.Time
	runs    map[work.TaskID]time.Duration
	ends    map[work.Owner]work.Time
	started map[work.TaskID]work.Time // when it first ran
	err     error

	model     string // of the GPUs; default H100-80GB
	slowStops bool   // processes use all of their grace period

	rewrite func(Event) Event // changes each event of the test, unless nil
}

func newHarness(seed uint64, cfg Config, p mutator) *harness {
	m := &harness{rng: rand.New(rand.NewPCG(seed, 2)), e: New(cfg), now: work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)),
		runs: map[work.TaskID]time.Duration{}, ends: map[work.Owner]work.Time{}, started: map[work.TaskID]work.Time{}}
	if p != nil {
		m.e.tamper(p(m.e))
	}
	return m
}

// step gives an event and answers all commands that follow.
func (m *harness) step(ev Event) work.TaskID {
	if m.rewrite != nil {
		ev = m.rewrite(ev)
	}
	out := m.e.Step(m.now, ev)
	id := out.Task
	if out.Err != nil && m.err == nil {
		m.err = out.Err
	}
	due := m.take(out)
	for len(due) > 0 {
		c := due[0]
		due = due[1:]
		next := SuccessEvent(c, c.GPUIDs)
		switch c.Action {
		case work.Start:
			m.ends[c.Owner] = state.Never
		case work.Stop:
			if m.slowStops {
				m.ends[c.Owner] = min(cmp.Or(m.ends[c.Owner], m.now), m.now.Add(c.Grace))
				continue
			}
			delete(m.ends, c.Owner)
			next = ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}}
		}
		if next == nil {
			continue
		}
		due = append(due, m.take(m.e.Step(m.now, next))...)
	}
	return id
}

func (m *harness) take(out Output) []work.Command {
	for _, f := range out.Facts {
		if b, ok := f.(StateChanged); ok && b.State == work.StateRunning {
			if _, again := m.started[b.Task]; !again {
				m.started[b.Task] = m.now
			}
			for i := range m.e.env.Tasks[b.Task].CurrentLease.Parts {
				m.ends[m.e.env.Tasks[b.Task].CurrentLease.Owner(i)] = m.now.Add(m.runs[b.Task])
			}
		}
	}
	if m.ledger != nil && m.err == nil {
		if m.err = m.ledger.Add(m.e, out.Facts); m.err == nil {
			m.err = m.e.Check()
		}
	}
	return append([]work.Command(nil), out.Commands...)
}

func (m *harness) submit(s work.Spec, runs time.Duration) work.TaskID {
	s.Pool, s.Command = cmp.Or(s.Pool, "p"), []string{"x"}
	id := m.e.LastTask() + 1 // It may start before Step returns its ID.
	m.runs[id] = runs
	return m.step(Submit{s})
}

// pass lets time pass: processes end and deadlines fire when they are due.
func (m *harness) pass(until work.Time) {
	for {
		next, owner, found := until, work.Owner{}, false
		for o, at := range m.ends { // map order is irrelevant: the least of a total order
			if at < next || at == next && found && (o.Task < owner.Task || o.Task == owner.Task && o.Member < owner.Member) {
				next = at
				owner = o
				found = true
			}
		}
		if at, ok := m.e.NextDeadline(); ok && at < next {
			m.now = max(m.now, at)
			m.step(Tick{})
			continue
		}
		m.now = max(m.now, next)
		if !found {
			return
		}
		delete(m.ends, owner)
		m.step(ProcessExited{Owner: owner, Exit: work.Exit{}})
	}
}

func (m *harness) setUp(pool work.Pool, hosts, gpus int, tenants ...work.Tenant) {
	pool.Name, pool.Mode = "p", cmp.Or(pool.Mode, work.Dynamic)
	m.step(SetPools{[]work.Pool{pool}})
	for _, x := range tenants {
		m.step(SetTenant{x})
	}
	inv := Inventory{Site: "test"}
	for h := range hosts {
		info := gpu.HostInfo{Name: fmt.Sprint("h", h), CPUMilli: 64000, MemMiB: 512 << 10}
		for g := range gpus {
			info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprint(h, ".", g), Model: cmp.Or(m.model, "H100-80GB")})
		}
		inv.Hosts = append(inv.Hosts, info)
	}
	m.step(inv)
}

// starving saturates the GPUs with endless streams of tasks, and adds a few low-ranking ones. Each of these must
// start within the bound that the score implies, plus the time for running tasks to end.
func starving(seed uint64, rules Rules) error {
	const longest = 2 * time.Hour // the longest run time
	cfg := testConfig()
	cfg.Rules = rules
	m := newHarness(seed, cfg, nil)
	weight := []float64{0, 0.3, queue.DefaultWeight, 1}[seed%4]
	m.setUp(work.Pool{PriorityWeight: &weight}, 2, 2+int(seed%2), work.Tenant{Name: "poor", Weight: 0.1}, work.Tenant{Name: "s0", Weight: 5},
		work.Tenant{Name: "s1", GuaranteeGPUs: 1}, work.Tenant{Name: "s2", GuaranteeGPUs: 0.5})
	stream := func() {
		r := pickOf(m.rng, work.Request{GPUs: 1}, work.Request{GPUs: 1}, work.Request{Milli: 143}, work.Request{Milli: 400}, work.Request{Profile: "3g.40gb"},
			work.Request{Milli: 300, Isolation: work.IsolationShared}, work.Request{GPUs: 2})
		runs := time.Duration(1+m.rng.IntN(60)) * time.Minute
		s := work.Spec{Tenant: pickOf(m.rng, "s0", "s1", "s2"), Priority: work.Priority(m.rng.IntN(2)), Request: r, Class: pickOf(m.rng, work.Inference, work.Training, work.Interactive),
			Name: pickOf(m.rng, "short", "other"), Deadline: pickOf(m.rng, 0, 0, m.now)}
		if m.rng.IntN(2) == 0 {
			s.Estimate, s.MaxRuntime = runs, runs+time.Minute
		}
		m.submit(s, runs)
	}
	busy := func() {
		for m.e.pools.ByName["p"].Waiting < 12 {
			stream()
		}
	}
	busy()
	m.pass(m.now.Add(3 * time.Hour))
	busy()
	var targets []work.TaskID
	for _, r := range []work.Request{{GPUs: 2 + int(seed%2)}, {GPUs: 1, Members: 4}, {Profile: "7g.80gb"}, {Profile: "3g.40gb", Members: 3}, {Milli: 143, CPUMilli: 30000}} {
		targets = append(targets, m.submit(work.Spec{Tenant: "poor", Priority: work.Low, Request: r, Estimate: longest}, longest))
	}
	bound := time.Duration((2.5*weight + 1.5*(1-weight)) * float64(queue.WaitPerScorePoint))
	began, last := m.now, m.now.Add(bound+time.Duration(4*len(targets))*longest)
	for m.now < last {
		m.pass(m.now.Add(5 * time.Minute))
		busy()
		left := 0
		for _, id := range targets {
			if _, ok := m.started[id]; !ok {
				left++
			}
		}
		if left == 0 {
			return m.err
		}
	}
	for _, id := range targets {
		if _, ok := m.started[id]; !ok {
			x, _ := m.e.Explain(id)
			return fmt.Errorf("task %d, %s, waits for %s: %s; %d ahead", id, x.Task.Spec.Request, m.now.Sub(began), x.Reason.Msg, x.Ahead)
		}
	}
	return m.err
}

func pickOf[T any](r *rand.Rand, xs ...T) T { return xs[r.IntN(len(xs))] }

// TestNoStarvation also checks that tasks do starve in an order without aging.
func TestNoStarvation(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			if err := starving(seed, Rules{}); err != nil {
				t.Error(err)
			}
		})
	}
	t.Run("without aging", func(t *testing.T) {
		t.Parallel()
		shortest := func(_ *Task, length, _ time.Duration) work.Time { return work.Time(length) }
		if err := starving(1, Rules{SortKey: shortest}); err == nil || !strings.Contains(err.Error(), "waits for") {
			t.Errorf("shortest-job-first without aging starved no task: %v", err)
		}
	})
}

// playQuota lets other tenants borrow tenant a's guaranteed quota, and then has a reclaim all of it.
func playQuota(seed uint64, perHour int, p mutator) error {
	m := newHarness(seed, testConfig(), p)
	m.ledger = NewHistoryChecker(testConfig())
	const gpus = 6
	mine := 1 + m.rng.IntN(4)
	own := map[string]int{"b": m.rng.IntN(gpus - mine + 1)}
	own["c"] = m.rng.IntN(gpus - mine - own["b"] + 1)
	m.setUp(work.Pool{MinRuntime: 10 * time.Minute, PreemptPerHour: perHour}, 2, gpus/2, work.Tenant{Name: "a", GuaranteeGPUs: float64(mine)},
		work.Tenant{Name: "b", GuaranteeGPUs: float64(own["b"])}, work.Tenant{Name: "c", GuaranteeGPUs: float64(own["c"])}, work.Tenant{Name: "d"})
	for m.e.env.Cluster.FreeGPUs("p") > 0 {
		if m.rng.IntN(3) == 0 { // Tenant d has no guarantee, and also requests fractions.
			m.submit(work.Spec{Tenant: "d", Priority: work.Priority(m.rng.IntN(3)), Request: pickOf(m.rng, work.Request{Milli: 143}, work.Request{Profile: "3g.40gb"}, work.Request{GPUs: 1})}, state.Never.Sub(m.now))
			continue
		}
		m.submit(work.Spec{Tenant: pickOf(m.rng, "b", "c"), Priority: work.Priority(m.rng.IntN(3)), Request: work.Request{GPUs: 1}, CheckpointInterval: pickOf(m.rng, 0, time.Minute)}, state.Never.Sub(m.now))
	}
	m.pass(m.now.Add(10*time.Minute + time.Second))
	had := map[string]int{"b": m.e.quota.Usage("b").Milli, "c": m.e.quota.Usage("c").Milli}
	var ids []work.TaskID
	for left := mine; left > 0; {
		n := min(1+m.rng.IntN(2), left, gpus/2)
		ids = append(ids, m.submit(work.Spec{Tenant: "a", Priority: work.Low, Request: work.Request{GPUs: 1, Members: n}}, time.Hour))
		left -= n
	}
	if m.err != nil {
		return m.err
	}
	for _, id := range ids {
		if m.started[id] != m.now {
			x, _ := m.e.Explain(id)
			return fmt.Errorf("task %d is within the guarantee of %d GPUs and does not run after one reclaim: %s", id, mine, x.Reason.Msg)
		}
	}
	for name, n := range own { // map order is irrelevant: the result is a boolean
		if least := min(1000*n, had[name]); m.e.quota.Usage(name).Milli < least {
			return fmt.Errorf("tenant %s is guaranteed %d GPUs and is left with %d thousandths", name, n, m.e.quota.Usage(name).Milli)
		}
	}
	return nil
}

// noGuarantee is a mutation: preemption ignores the victims' guaranteed quotas.
func noGuarantee(*Engine) func(Fact) Fact {
	return func(f Fact) Fact {
		if t, ok := f.(TenantSet); ok && t.Tenant.Name != "a" {
			t.Tenant.GuaranteeGPUs = 0
			return t
		}
		return f
	}
}

// noHourlyLimit is a mutation: preemption ignores the hourly limit.
func noHourlyLimit(*Engine) func(Fact) Fact {
	return func(f Fact) Fact {
		if p, ok := f.(PoolSet); ok {
			p.Pool.PreemptPerHour = 0
			return p
		}
		return f
	}
}

func TestPreemptionsPerHour(t *testing.T) {
	hosttest.Long(t)
	found := ""
	for seed := range uint64(100) {
		if err := playQuota(seed, 1, nil); err != nil && !strings.Contains(err.Error(), "does not run after one reclaim") {
			t.Errorf("seed %d: %v", seed, err)
		}
		if err := playQuota(seed, 1, noHourlyLimit); err != nil && strings.Contains(err.Error(), "within the hour") {
			found = err.Error()
		}
	}
	if found == "" {
		t.Error("removing the hourly preemption limit was not detected")
	}
	t.Log("with the mutation:", found)
}

// TestQuota checks that one round of preemption restores a guaranteed quota, without taking another tenant below
// its own.
func TestQuota(t *testing.T) {
	found := ""
	for seed := range uint64(100) {
		if err := playQuota(seed, 0, nil); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		if err := playQuota(seed, 0, noGuarantee); err != nil {
			found = err.Error()
		}
	}
	if !strings.Contains(found, "guaranteed") {
		t.Errorf("preemption below the guaranteed quota was not detected: %q", found)
	}
	t.Log("with the mutation:", found)
}

// gang queues a gang behind running tasks, followed by short tasks unless they are excluded. It returns the gang's
// start time and the tasks that were backfilled.
func gang(seed uint64, leftOut map[int]bool, p mutator) (start work.Time, past map[int]bool, err error) {
	cfg := testConfig()
	cfg.Forecast.MinSamples = 1 << 30 // Predictions then come from estimates alone.
	m := newHarness(seed, cfg, p)
	weight := 1.0
	var tenants []work.Tenant
	for i := range 8 {
		tenants = append(tenants, work.Tenant{Name: fmt.Sprint("t", i)})
	}
	m.setUp(work.Pool{PriorityWeight: &weight}, 2, 4, append(tenants, work.Tenant{Name: "z"})...)
	for i := range 8 {
		if runs := time.Duration(10+m.rng.IntN(45)) * time.Minute; m.rng.IntN(4) > 0 {
			m.submit(work.Spec{Tenant: tenants[i].Name, Request: work.Request{GPUs: 1}, Estimate: runs, MaxRuntime: runs + time.Minute}, runs)
		}
	}
	id := m.submit(work.Spec{Tenant: "z", Request: pickOf(m.rng, work.Request{GPUs: 4}, work.Request{GPUs: 2, Members: 3}, work.Request{GPUs: 1, Members: 8})}, time.Hour)
	shorts, passed := map[work.TaskID]int{}, map[work.TaskID]bool{}
	// While no GPU waits for the gang, a task that fits in the fair share may be first instead. It is then in the gang's
	// way until its time limit, though it ends sooner.
	var inTheWayUntil work.Time
	m.e.Follow(func(f Fact) {
		if p, ok := f.(Placed); ok && p.Task != id && m.e.env.Tasks[id] != nil && m.e.env.Tasks[id].IsQueued() {
			if passed[p.Task] = m.e.env.Tasks[id].Reservation() != nil; !passed[p.Task] {
				inTheWayUntil = max(inTheWayUntil, m.now.Add(m.e.env.Tasks[p.Task].Spec.MaxRuntime))
			}
		}
	})
	for i := range 30 {
		m.pass(m.now.Add(time.Duration(m.rng.IntN(10)) * time.Minute))
		limit := time.Duration(1+m.rng.IntN(100)) * time.Minute
		runs := time.Duration(m.rng.Int64N(int64(limit))) + 1
		r := pickOf(m.rng, work.Request{GPUs: 1}, work.Request{GPUs: 2}, work.Request{Milli: 300})
		if !leftOut[i] {
			shorts[m.submit(work.Spec{Tenant: "z", Request: r, Estimate: limit, MaxRuntime: limit}, runs)] = i
		}
	}
	m.pass(m.now.Add(24 * time.Hour))
	start, ok := m.started[id]
	if !ok {
		return state.Never, nil, fmt.Errorf("the gang never starts")
	}
	past = map[int]bool{}
	for short, i := range shorts { // map order is irrelevant: a set
		if passed[short] {
			past[i] = true
		}
	}
	if leftOut != nil { // This run is the bound for the one with all tasks.
		start = max(start, inTheWayUntil)
	}
	return start, past, m.err
}

// noWindow is a mutation: backfilled tasks may run two hours into the reservation.
func noWindow(e *Engine) func(Fact) Fact {
	e.backfill.EndByLimit = func(l *Lease) work.Time { return e.backfill.LimitOrAnHour(l).Add(2 * time.Hour) }
	return nil
}

// TestGangIsNotDelayed compares a gang's start time with and without the backfilled tasks.
func TestGangIsNotDelayed(t *testing.T) {
	late, passed := 0, 0
	limitSlack := time.Duration(exemptions.Limit(t, "gang-delay-seconds")) * time.Second
	var longestDelay time.Duration
	defer func() { exemptions.Use(t, "gang-delay-seconds", longestDelay.Seconds()) }()
	for seed := range uint64(150) {
		with, past, err := gang(seed, nil, nil)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		passed += len(past)
		without, _, err := gang(seed, past, nil)
		longestDelay = max(longestDelay, with.Sub(without))
		if err != nil || with > without.Add(limitSlack) {
			t.Errorf("seed %d: the gang was delayed %s by %d backfilled tasks, %v", seed, with.Sub(without), len(past), err)
		}
		with, past, err = gang(seed, nil, noWindow)
		if without, _, errToo := gang(seed, past, noWindow); err == nil && errToo == nil && with > without.Add(limitSlack) {
			late++
		}
	}
	if passed == 0 || late == 0 {
		t.Errorf("%d tasks were backfilled, and %d gangs were delayed without the backfill window; want both above 0", passed, late)
	}
	t.Logf("%d tasks were backfilled; the mutation delays %d of 150 gangs", passed, late)
}

// same checks that replay and restore reproduce the live state and the order of the queue.
func (m *harness) same() error {
	if m.err != nil {
		return m.err
	}
	if err := m.ledger.CheckRecovery(m.e); err != nil {
		return err
	}
	b, err := m.e.Snapshot()
	if err != nil {
		return err
	}
	fresh, err := Restore(testConfig(), b)
	if err != nil {
		return err
	}
	for _, t := range m.e.Tasks() {
		if o := fresh.env.Tasks[t.ID]; t.InQueue && o.Item != t.Item {
			return fmt.Errorf("task %d has turn %d, restored %d", t.ID, t.Item.SortKey, o.Item.SortKey)
		}
	}
	return nil
}

// TestOnlyFactsChangeState checks that neither the clock nor new predictions change the state without a fact.
func TestOnlyFactsChangeState(t *testing.T) {
	m := newHarness(1, testConfig(), nil)
	m.ledger = NewHistoryChecker(testConfig())
	m.setUp(work.Pool{PreemptPerHour: 3}, 1, 2, work.Tenant{Name: "a", GuaranteeGPUs: 1}, work.Tenant{Name: "b"})
	first := m.submit(work.Spec{Tenant: "b", Name: "n", Request: work.Request{GPUs: 2}, CheckpointInterval: time.Minute, Priority: work.Low}, 100*time.Hour)
	m.pass(m.now.Add(5 * time.Minute))
	m.submit(work.Spec{Tenant: "b", Name: "n", Request: work.Request{GPUs: 1}}, 40*time.Minute)
	m.submit(work.Spec{Tenant: "b", Name: "n", Request: work.Request{GPUs: 1}}, 50*time.Minute)
	m.step(Hold{Task: first + 1, On: true})
	m.step(Hold{Task: first + 2, On: true})
	m.step(Requeue{Task: first}) // It restarts at once and is preempted again, now with checkpointed work.
	if err := m.same(); err != nil {
		t.Error(err)
	}
	m.pass(m.now.Add(5 * time.Minute))
	a := m.submit(work.Spec{Tenant: "a", Request: work.Request{GPUs: 1}}, 99*time.Hour)
	if m.started[a] == 0 {
		t.Error("tenant a did not get its guaranteed quota")
	}
	if err := m.same(); err != nil {
		t.Error(err)
	}
	m.step(Hold{Task: first + 1, On: false}) // they run and end while the first one waits
	m.step(Hold{Task: first + 2, On: false})
	m.pass(m.now.Add(100 * time.Minute)) // one after the other on the GPU that a leaves
	if m.e.env.Tasks[first].State != work.Queued || m.e.env.Tasks[first+1].State != work.Succeeded {
		t.Errorf("setup: states = %s, %s; want queued, succeeded", m.e.env.Tasks[first].State, m.e.env.Tasks[first+1].State)
	}
	if err := m.same(); err != nil {
		t.Error(err)
	}
}
