package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// withDefaults sends a harness's submissions as the API does.
func withDefaults(ev Event) Event {
	if s, ok := ev.(Submit); ok && !s.Spec.IsModelWorker() {
		return SubmitWithDefaults{Spec: s.Spec}
	}
	return ev
}

// newRulesLab is newTwoKindsLab with a default kind, and limits by kind and group. Eve is a student.
func newRulesLab(t *testing.T) membersLab {
	l := newTwoKindsLab(t)
	l.rewrite = withDefaults
	l.changePool(func(p *work.Pool) {
		p.DefaultKind = "t4"
		p.TimeLimits = []work.TimeLimit{
			{Tenants: []string{"@students"}, Kind: "H100", MaxRun: 8 * time.Hour},
			{Kind: "H100", MaxRun: 24 * time.Hour},
			{MaxRun: 72 * time.Hour, DefaultRun: 4 * time.Hour},
		}
	})
	l.step(SetGroups{Tenant: "eve", Groups: []string{"@students"}})
	return l
}

func (l membersLab) changePool(change func(*work.Pool)) {
	p := l.e.pools.ByName["p"].Pool
	change(&p)
	l.step(SetPools{[]work.Pool{p}})
}

func onKinds(tenant string, gpus int, kinds ...string) work.Spec {
	return work.Spec{Tenant: tenant, Pool: "p", Command: []string{"x"}, Request: work.Request{GPUs: gpus, Models: kinds}}
}

func kindsAndLimit(t *Task) string {
	return fmt.Sprint(t.Spec.Request.Models, " ", work.FormatDuration(t.RunTimeLimit()))
}

func TestDefaultsOfASubmission(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*SubmitWithDefaults)
		want   string
	}{
		"a plain job":               {func(*SubmitWithDefaults) {}, "[T4] 4h"},
		"a time limit":              {func(s *SubmitWithDefaults) { s.Spec.MaxRuntime = 70 * time.Hour }, "[T4] 70h"},
		"the maximum":               {func(s *SubmitWithDefaults) { s.StatesTimeLimit = true }, "[T4] 72h"},
		"a notebook":                {func(s *SubmitWithDefaults) { s.Spec.Class = work.Interactive }, "[T4] 72h"},
		"a server":                  {func(s *SubmitWithDefaults) { s.Spec.Class = work.Inference }, "[T4] 72h"},
		"an array":                  {func(s *SubmitWithDefaults) { s.Spec.Array = &work.Array{First: 1, Last: 5} }, "[T4] 4h"},
		"no GPU":                    {func(s *SubmitWithDefaults) { s.Spec.Request = work.Request{CPUMilli: 1000} }, "[] 4h"},
		"a fraction":                {func(s *SubmitWithDefaults) { s.Spec.Request = work.Request{Milli: 250} }, "[T4] 4h"},
		"a MIG profile":             {func(s *SubmitWithDefaults) { s.Spec.Request = work.Request{Profile: "3g.40gb"} }, "[H100-80GB] 4h"},
		"more memory than it has":   {func(s *SubmitWithDefaults) { s.Spec.Request.GPUMemMiB = 60 << 10 }, "[H100-80GB] 4h"},
		"a gang that it cannot fit": {func(s *SubmitWithDefaults) { s.Spec.Request.Members = 3 }, "refused"},
		"either kind": {func(s *SubmitWithDefaults) {
			s.Spec.Request.Models, s.StatesTimeLimit = []string{"T4", "H100-80GB"}, true
		}, "[T4 H100-80GB] 24h"},
		"a student on the large kind": {func(s *SubmitWithDefaults) {
			s.Spec.Tenant, s.Spec.Request.Models, s.StatesTimeLimit = "eve", []string{"H100-80GB"}, true
		}, "[H100-80GB] 8h"},
		"a quota that forbids the default": {func(s *SubmitWithDefaults) { s.Spec.Tenant, s.StatesTimeLimit = "lim", true }, "[H100-80GB] 24h"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRulesLab(t)
			l.step(SetTenant{work.Tenant{Name: "lim", LimitModels: map[string]float64{"t4": 0}}})
			ev, got := SubmitWithDefaults{Spec: onKinds("ann", 1)}, "refused"
			c.change(&ev)
			l.step(ev)
			if l.err == nil {
				got = kindsAndLimit(l.e.Task(l.e.LastTask()))
			}
			if got != c.want {
				t.Errorf("got %s (%v), want %s", got, l.err, c.want)
			}
			l.err = nil
		})
	}
}

func TestPlainJobNeverOverflowsAndIsToldOfTheFreeKind(t *testing.T) {
	l := newRulesLab(t)
	first, second := l.start("ann", 2, 0), l.start("bob", 1, 0)
	l.after(time.Hour, "running queued", first, second)
	if advice := strings.Join(l.explanation(second).Alternatives.For(work.RoleTenant), "; "); !strings.Contains(advice, "--gpus N:H100-80GB") {
		t.Errorf("the advice is %q", advice)
	}
	if next := l.e.NextGPU("p", "bob"); next.Available != 0 {
		t.Errorf("Bob is told that %d GPUs are available to a plain job", next.Available)
	}
	l.after(3*time.Hour, "failed running", first, second)
	if first.Kind != "T4" {
		t.Errorf("the ended job ran on %q", first.Kind)
	}
}

func TestStaticPoolGivesAProfileAKindThatHasIt(t *testing.T) {
	l := newRulesLab(t)
	l.changePool(func(p *work.Pool) { p.Mode = work.Static })
	if job := l.e.Task(l.submit(work.Spec{Tenant: "ann", Request: work.Request{Profile: "3g.40gb"}}, time.Hour)); job.Kind != "H100-80GB" {
		t.Errorf("a request for 40GB runs on %q", job.Kind)
	}
}

func TestNewCardDoesNotShortenAJob(t *testing.T) {
	l := newMembersLab(t, 0)
	host := gpu.HostInfo{Name: "h", CPUMilli: 64000, MemMiB: 512 << 10, GPUs: []gpu.GPUInfo{{ID: "0", Model: "T4"}}}
	l.rewrite = withDefaults
	l.step(Inventory{Site: "test", Hosts: []gpu.HostInfo{host}})
	l.changePool(func(p *work.Pool) {
		p.TimeLimits = []work.TimeLimit{{Kind: "H100", MaxRun: time.Hour}, {MaxRun: 72 * time.Hour}}
	})
	before := l.start("ann", 1, 0)
	host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: "1", Model: "H100-80GB"})
	l.step(Inventory{Site: "test", Hosts: []gpu.HostInfo{host}})
	l.after(2*time.Hour, "running failed", before, l.start("ann", 1, 0))
}

func TestNewKindLimitSparesRunningJobs(t *testing.T) {
	l := newTwoKindsLab(t)
	running, queued := l.run(onKinds("ann", 2, "H100-80GB"), 10*time.Hour), l.run(onKinds("ann", 2, "H100-80GB"), 10*time.Hour)
	l.changePool(func(p *work.Pool) { p.TimeLimits = []work.TimeLimit{{Kind: "H100", MaxRun: time.Hour}} })
	l.after(12*time.Hour, "succeeded failed", running, queued)
}

func TestDefaultRunIsNoMaximum(t *testing.T) {
	l := newRulesLab(t)
	job := l.start("ann", 1, 0)
	l.after(3*time.Hour, "running", job)
	l.refuses(ChangeSpec{Task: job.ID, MaxRuntime: new(73 * time.Hour)}, "72h")
	l.step(ChangeSpec{Task: job.ID, MaxRuntime: new(time.Duration(0))})
	l.after(6*time.Hour, "running", job)
}

func TestRepeatedSubmissionFindsItsTaskAfterTheGroupsChanged(t *testing.T) {
	l, s := newRulesLab(t), onKinds("eve", 1)
	s.IdempotencyKey = "once"
	first := l.step(SubmitWithDefaults{Spec: s})
	l.step(SetGroups{Tenant: "eve"})
	l.step(SetTenant{work.Tenant{Name: "eve", LimitModels: map[string]float64{"T4": 0}}})
	if again := l.step(SubmitWithDefaults{Spec: s}); again != first {
		t.Errorf("the second try got task %d, and the first %d", again, first)
	}
	s.Request.Models = []string{"H100-80GB"}
	l.refuses(SubmitWithDefaults{Spec: s}, "key")
}

func TestGroupsAreThoseOfTheSubmissionOrRerun(t *testing.T) {
	l, s := newRulesLab(t), onKinds("bob", 1, "H100-80GB")
	s.Class = work.Interactive
	job := l.run(s, 100*time.Hour)
	l.step(SetGroups{Tenant: "bob", Groups: []string{"@students"}})
	l.after(23*time.Hour, "running", job)
	l.after(time.Hour, "failed", job)
	rerun, err := l.e.PlanRerun(job, false)
	if err != nil {
		t.Fatal(err)
	}
	if got := kindsAndLimit(l.e.Task(l.step(rerun))); got != "[H100-80GB] 8h" {
		t.Errorf("the student's rerun has %s", got)
	}
}

func TestSubmissionCannotChooseItsGroups(t *testing.T) {
	l, s := newRulesLab(t), onKinds("eve", 1)
	s.Groups = []string{"@staff"}
	if got := l.run(s, time.Hour).Spec.Groups; !slices.Equal(got, []string{"@students"}) {
		t.Errorf("its groups are %v", got)
	}
}

func TestQuotaOfAGroup(t *testing.T) {
	l := newTwoKindsLab(t)
	entry := func(name string, gpus float64) work.Tenant {
		return work.Tenant{Name: name, LimitGPUs: gpus, Source: work.FromConfig}
	}
	file := ConfigureTenants{Tenants: []work.Tenant{entry("@staff", 3), entry("@students", 1), entry("ann", 4), entry("*", 2)}}
	l.step(file)
	expect := func(when, tenant string, want float64) {
		t.Helper()
		if got := l.e.quota.Tenant(tenant).LimitGPUs; got != want {
			t.Errorf("%s: %s has a limit of %g, want %g", when, tenant, got, want)
		}
	}
	join := func(tenant string, groups ...string) {
		l.step(SetGroups{Tenant: tenant, Groups: groups, Checked: []string{"@staff", "@students"}, File: TenantFile(file)})
	}
	join("ann", "@students")
	expect("an entry by name wins", "ann", 4)
	join("bob", "@students", "@staff")
	expect("the file's first group wins", "bob", 3)
	join("bob", "@students")
	join("eve", "@students")
	l.after(0, "running running queued", l.start("bob", 1, 0), l.start("eve", 1, 0), l.start("eve", 1, 0))
	l.refuses(SetTenant{work.Tenant{Name: "bob", LimitGPUs: 4, Source: work.FromAdmin}}, "the quota of a group")
	l.refuses(ResetQuota{Tenant: "bob"}, "the quota of a group")

	l.step(ConfigureTenants{Tenants: []work.Tenant{entry("*", 2)}, Refused: []string{"@students"}})
	expect("the group's entry is bad", "bob", 1)
	l.step(file)
	l.step(SetGroups{Tenant: "bob", Owner: "someone else", File: TenantFile(file)})
	expect("the lookup was for an earlier owner", "bob", 1)
	join("bob")
	expect("he has left", "bob", 2)
	l.step(ConfigureTenants{Tenants: []work.Tenant{entry("*", 2)}})
	expect("the entry is gone", "eve", 2)
	if l.e.quota.Tenant("@students") != nil {
		t.Error("the group has become a tenant")
	}
}

// An admin replaces two entries by name with one for a group, while the user database is down.
func TestQuotaStaysUntilTheGroupsAreKnown(t *testing.T) {
	l, students := newTwoKindsLab(t), []string{"@students"}
	l.step(ConfigureTenants{Tenants: []work.Tenant{{Name: "bob", LimitGPUs: 1}, {Name: "eve", LimitGPUs: 1}}})
	file := ConfigureTenants{Tenants: []work.Tenant{{Name: "@students", LimitGPUs: 1}}}
	l.start("bob", 1, 0)
	l.start("eve", 1, 0)
	ofBob, ofEve := l.start("bob", 1, 0), l.start("eve", 1, 0)
	l.step(file)
	l.after(time.Minute, "queued queued", ofBob, ofEve)
	l.refuses(ResetQuota{Tenant: "bob"}, "until its Unix groups can be looked up")
	l.step(SetGroups{Tenant: "eve", Groups: students, Checked: students, File: TenantFile(file)})
	l.step(SetGroups{Tenant: "bob", Checked: students, File: TenantFile(file)})
	l.after(time.Minute, "running queued", ofBob, ofEve)
}

func TestBorrowerOfOneKindIsWarned(t *testing.T) {
	for limits, warned := range map[string]bool{"": true, "H100": false} {
		l := newTwoKindsLab(t)
		owner := work.Tenant{Name: "ann", GuaranteeGPUs: 2}
		if limits != "" {
			owner.LimitModels = map[string]float64{limits: 0}
		}
		l.step(SetTenant{owner})
		if warning := l.e.DescribeBorrowing(l.run(onKinds("bob", 2, "H100-80GB"), time.Hour)); (warning != "") != warned {
			t.Errorf("the owner may not use %q, and Bob is told %q", limits, warning)
		}
	}
}

func TestBorrowerIsWarnedWhileTheOwnerUsesAnotherKind(t *testing.T) {
	l := newTwoKindsLab(t)
	l.step(SetTenant{work.Tenant{Name: "ann", GuaranteeGPUs: 2}})
	l.run(onKinds("ann", 2, "T4"), time.Hour)
	job := l.run(onKinds("bob", 2, "H100-80GB"), 100*time.Hour)
	warning := l.e.DescribeBorrowing(job)
	l.after(2*time.Hour, "running", job)
	owners := l.run(onKinds("ann", 2, "H100-80GB"), 10*time.Hour)
	l.after(time.Hour, "queued running", job, owners)
	if warning == "" {
		t.Error("Bob's job was preempted, and had not been warned at its start")
	}
}

func TestJobAvoidsABookedGPU(t *testing.T) {
	l, s := newMembersLab(t, 1), onKinds("bob", 1)
	l.step(l.booking("ann", 1, 72*time.Hour))
	s.Requeue = new(true)
	job := l.run(s, 100*time.Hour)
	l.after(73*time.Hour, "running", job)
	if job.PreemptionCount > 0 {
		t.Error("it was put on the booked GPU, beside three free ones")
	}
}

func TestExpectedStartWaitsForTheCPUs(t *testing.T) {
	for _, limit := range []time.Duration{0, 5 * time.Hour} {
		l, hog, next := newMembersLab(t, 1), onKinds("ann", 1), onKinds("bob", 1)
		hog.Request.CPUMilli, hog.MaxRuntime, next.Request.CPUMilli = 64000, limit, 1000
		l.run(hog, 100*time.Hour)
		start := l.explanation(l.run(next, time.Hour)).Start
		if limit == 0 && start.Likely != 0 || limit > 0 && (start.Likely < l.now.Add(limit) || !start.RestsOnLimit) {
			t.Errorf("behind a limit of %s, the start is %+v, and now is %d", limit, start, l.now)
		}
	}
}
