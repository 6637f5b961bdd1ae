package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// administer applies a change as the server does, and returns its warnings.
func (m *harness) administer(change Event) string {
	var warnings []string
	m.step(observed{AdminChange{change}, &warnings})
	return strings.Join(warnings, "\n")
}

type observed struct {
	Event
	warnings *[]string
}

func (ev observed) apply(e *Engine) {
	ev.Event.apply(e)
	*ev.warnings = e.step.Out.Warnings
}

// Ann runs tasks 1 to 7 on eight GPUs. Bob's task 8 is queued for all eight, and his task 9 cannot be preempted.
func TestAdminChangeSaysWhomItHurts(t *testing.T) {
	base := work.Pool{Name: "p", Mode: work.Dynamic}
	pool := func(change func(*work.Pool)) Event {
		p := base
		change(&p)
		return SetPools{[]work.Pool{p}}
	}
	limit := func(l work.TimeLimit) Event { return pool(func(p *work.Pool) { p.TimeLimits = []work.TimeLimit{l} }) }
	bob := func(x work.Tenant) Event {
		x.Name = "bob"
		return SetTenant{x}
	}
	const running = "7 tasks of ann (1, 2, 3, 4, 5 and 2 more): they can "
	for name, c := range map[string]struct {
		change Event
		task   work.TaskID
		want   string
	}{
		"guarantee_gpus":             {bob(work.Tenant{GuaranteeGPUs: 2}), 1, running + "be preempted and requeued"},
		"guarantee_gpus of the file": {ConfigureTenants{Tenants: []work.Tenant{{Name: "new", GuaranteeGPUs: 2}}}, 1, running + "be preempted"},
		"guarantee_gpus by default":  {SetDefaults{Defaults: work.Tenant{GuaranteeGPUs: 2}}, 1, running + "be preempted"},
		"guarantee_gpus of all GPUs": {SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 8}}, 9, "task 9 of bob: it cannot start: it cannot be preempted"},
		"guarantee_gpus, still free": {SetTenant{work.Tenant{Name: "eve", GuaranteeGPUs: 1}}, 0, ""},
		"limit_gpus":                 {bob(work.Tenant{LimitGPUs: 4}), 8, "task 8 of bob: it cannot start: tenant bob has a quota limit of 4 GPUs"},
		"limit_models":               {bob(work.Tenant{LimitModels: map[string]float64{"H100": 4}}), 8, "limit of 4 H100 GPUs"},
		"limit_cpus":                 {bob(work.Tenant{LimitCPUMilli: 1000}), 8, "limit of 1 CPUs"},
		"limit_memory":               {bob(work.Tenant{LimitMemMiB: 1024}), 8, "of memory"},
		"weight and counts":          {bob(work.Tenant{Weight: 0.1, MaxRunning: 1, MaxWaiting: 1}), 0, ""},
		"max_run":                    {limit(work.TimeLimit{MaxRun: 48 * time.Hour}), 8, "2 tasks of bob (8, 9): for example, task 8 will be stopped after"},
		"max_run of another tenant":  {limit(work.TimeLimit{MaxRun: time.Hour, Tenants: []string{"ann"}}), 0, ""},
		"max_idle":                   {limit(work.TimeLimit{MaxIdle: time.Hour}), 1, "9 tasks of ann, bob"},
		"reserve_gpus":               {pool(func(p *work.Pool) { p.LatencyReserveGPUs = 1 }), 8, "task 8 of bob: it cannot start"},
		"reserve_after":              {pool(func(p *work.Pool) { p.ReserveAfter = 6 * time.Hour }), 8, "can be passed by later jobs for 6h"},
		"requeue_by_default":         {pool(func(p *work.Pool) { p.RequeueByDefault = true }), 8, "8 tasks of ann, bob"},
		"preempt_lower_priority":     {pool(func(p *work.Pool) { p.PreemptLower = true }), 1, running + "be preempted for the same tenant's"},
		"on_idle": {
			pool(func(p *work.Pool) { p.Elastic.OnIdle = map[work.Class]work.IdleAction{work.Training: work.IdleYield} }), 1, running + "lose idle GPUs",
		},
		"ttl, capacity and trust": {pool(func(p *work.Pool) { p.TTL, p.MaxQueueLength, p.CrossTenantTimeSlicing = time.Hour, 1, true }), 0, ""},
	} {
		m := newHarness(1, testConfig(), nil)
		m.ledger = NewHistoryChecker(testConfig())
		base.MinRuntime = time.Hour
		m.setUp(base, 1, 8, work.Tenant{Name: "ann"}, work.Tenant{Name: "bob"})
		for range 7 {
			m.submit(work.Spec{Tenant: "ann", Priority: work.Normal, Request: work.Request{GPUs: 1}}, time.Hour)
		}
		wide := work.Spec{Tenant: "bob", Request: work.Request{GPUs: 8, CPUMilli: 2000, MemMiB: 2048}}
		wide.MaxRuntime = 168 * time.Hour
		m.submit(wide, time.Hour)
		steady := work.Spec{Tenant: "bob", Request: work.Request{GPUs: 2}}
		steady.NoPreempt = true
		m.submit(steady, time.Hour)

		got := m.administer(c.change)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got the warning %q, want %q", name, got, c.want)
		}
		if c.task != 0 && len(m.e.DescribeRisks(m.e.Task(c.task))) == 0 {
			t.Errorf("%s: the owner of task %d is not told", name, c.task)
		}
		if again := m.administer(c.change); again != "" {
			t.Errorf("%s: repeating the change warns: %s", name, again)
		}
		if err := m.ledger.CheckRecovery(m.e); err != nil || m.err != nil {
			t.Errorf("%s: %v, %v", name, err, m.err)
		}
	}
}

func TestRiskEndsWithItsSetting(t *testing.T) {
	l := newMembersLab(t, 1)
	job := l.start("ann", 4, 0)
	l.administer(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 1}})
	if l.administer(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 2}}) == "" {
		t.Error("a larger guarantee gave no warning")
	}
	if got := l.administer(SetTenant{work.Tenant{Name: "bob"}}); got != "" || l.e.DescribeRisks(job) != nil {
		t.Errorf("without the guarantee: the warning %q, and the risks %q", got, l.e.DescribeRisks(job))
	}
}

func TestGuaranteesThatLeaveNoFloor(t *testing.T) {
	l := newMembersLab(t, 1)
	guarantee := func(tenant string, gpus float64) string {
		return l.administer(SetTenant{work.Tenant{Name: tenant, GuaranteeGPUs: gpus}})
	}
	guarantee(work.ModelsTenant, 0)
	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}}})
	if got := guarantee("ann", 2) + guarantee("bob", 1); got != "" {
		t.Errorf("with a GPU left: %s", got)
	}
	if got := guarantee("bob", 2); !strings.Contains(got, "quota set models --guarantee 1, and lower the other guarantees by 1") {
		t.Errorf("with no GPU left: %q", got)
	}
	if got := guarantee(work.ModelsTenant, 1) + guarantee("bob", 1) + l.e.DescribeFloorAtRisk(); got != "" {
		t.Errorf("after the remedy: %s", got)
	}
}
