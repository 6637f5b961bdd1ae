package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TestProbationAdmitsOneTask checks probation with and without a mutation. Random histories rarely have enough
// consecutive failures to reach it.
func TestProbationAdmitsOneTask(t *testing.T) {
	place := func(p mutator) error {
		e, now := New(testConfig()), work.Time(time.Hour)
		host := gpu.HostInfo{Name: "h", CPUMilli: 8000, MemMiB: 8 << 10, GPUs: []gpu.GPUInfo{{ID: "g", Model: "H100-80GB"}}}
		for _, ev := range []Event{SetPools{[]work.Pool{{Name: "p", Mode: work.Dynamic}}}, SetTenant{work.Tenant{Name: "a"}}, Inventory{Site: "d", Hosts: []gpu.HostInfo{host}}} {
			if out := e.Step(now, ev); out.Err != nil {
				t.Fatal(out.Err)
			}
		}
		e.step.Emit(GPUHealthChanged{GPU: 0, Health: gpu.HealthOK, Crashes: 1, Since: now}) // its pause is over
		if p != nil {
			e.tamper(p(e))
		}
		for range 2 {
			e.Step(now, Submit{work.Spec{Tenant: "a", Pool: "p", Command: []string{"x"}, Request: work.Request{Milli: 143}}})
		}
		if one, two := e.Task(1).State, e.Task(2).State; p == nil && (one != work.Starting || two != work.Queued) {
			t.Errorf("the first task is %s and the second %s: one should try the GPU", one, two)
		}
		return e.Check()
	}
	if err := place(nil); err != nil {
		t.Error(err)
	}
	err := place(drop(func(f Fact) bool {
		x, ok := f.(GPUHealthChanged)
		return ok && strings.Contains(x.QuarantineReason, "one task is testing it")
	}))
	if err == nil || !strings.Contains(err.Error(), "is schedulable during its probation") {
		t.Errorf("the mutation was not detected: %v", err)
	}
}

// TestBlameNeedsMostFailures fails three programs in a row on one GPU. Some of them are known to run on the other GPU.
func TestBlameNeedsMostFailures(t *testing.T) {
	for _, c := range []struct {
		programs []string // only "good" has run elsewhere
		want     work.State
	}{
		{[]string{"typo", "good", "other-typo"}, work.Failed},
		{[]string{"typo", "other-typo", "good"}, work.Failed},
		{[]string{"good", "typo", "good"}, work.Queued},
		{[]string{"good", "good", "good"}, work.Queued},
	} {
		e, now := New(testConfig()), work.Time(time.Hour)
		step := func(ev Event) Output {
			out := e.Step(now, ev)
			if out.Err != nil {
				t.Fatal(out.Err)
			}
			return out
		}
		start := func(program string) work.Owner {
			allocate := step(Submit{work.Spec{Tenant: "a", Pool: "p", Command: []string{program}, Request: work.Request{GPUs: 1}}}).Commands[0]
			run := step(SuccessEvent(allocate, allocate.GPUIDs)).Commands[0]
			step(SuccessEvent(run, nil))
			return run.Owner
		}
		host := gpu.HostInfo{Name: "h", CPUMilli: 8000, MemMiB: 8 << 10, GPUs: []gpu.GPUInfo{{ID: "g0", Model: "H100-80GB"}, {ID: "g1", Model: "H100-80GB"}}}
		step(SetPools{[]work.Pool{{Name: "p", Mode: work.Dynamic}}})
		step(SetTenant{work.Tenant{Name: "a"}})
		step(Inventory{Site: "d", Hosts: []gpu.HostInfo{host}})
		start("good")
		var last work.Owner
		for _, program := range c.programs {
			last = start(program)
			now = now.Add(time.Second)
			step(ProcessExited{Owner: last, Exit: work.Exit{Code: 1}})
			step(FreeDone{last})
		}
		if got := e.Task(last.Task).State; got != c.want {
			t.Errorf("after %v failed, the last task is %s, want %s", c.programs, got, c.want)
		}
	}
}
