package state

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TestTimeSlicedInstances: a MIG instance that the device plugin offers several times serves every request but one for
// hardware isolation.
func TestTimeSlicedInstances(t *testing.T) {
	boards := gpu.Builtin()
	h100 := boards[slices.IndexFunc(boards, func(m gpu.Model) bool { return m.Key == "H100-80GB" })]
	cut, ok := h100.StaticLayouts(map[string]int{"1g.10gb": 7}, 1)
	if !ok {
		t.Fatal("no layout")
	}
	cut[0].TimeSlicedReplica = true
	p := &Pool{Prepartitioned: cut}
	for isolation, want := range map[work.Isolation]bool{work.IsolationDefault: true, work.IsolationAny: true, work.IsolationMIG: false} {
		r := p.OnPrepartitioned(work.Request{Profile: "1g.10gb", Isolation: isolation})
		if served := len(r.Models) == 1 && len(r.FractionalFits(cut[0])) == 1; served != want {
			t.Errorf("isolation %q is granted as %+v", isolation, r)
		}
	}
}

func TestClassDoesNotEscapeTimeLimit(t *testing.T) {
	p := &Pool{Pool: work.Pool{TimeLimits: []work.TimeLimit{
		{Tenants: []string{"staff"}},
		{Class: work.Interactive, MaxIdle: 2 * time.Hour},
		{Tenants: []string{"students"}, MaxRun: 8 * time.Hour},
		{MaxRun: 72 * time.Hour},
	}}}
	for tenant, want := range map[string][2]time.Duration{"staff": {}, "students": {8 * time.Hour, 2 * time.Hour}, "others": {72 * time.Hour, 2 * time.Hour}} { // map order is irrelevant: the iterations are independent
		if got := p.TimeLimit(&work.Spec{Tenant: tenant, Class: work.Interactive}); got.MaxRun != want[0] || got.MaxIdle != want[1] {
			t.Errorf("%s: got %+v, want run and idle limits %v", tenant, got, want)
		}
	}
}
