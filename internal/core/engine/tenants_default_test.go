package engine

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestUnlistedUserGetsDefaultLimit(t *testing.T) {
	e := New(Config{})
	e.Step(1, SetTenant{Tenant: work.Tenant{Name: "ann", Owner: "uid 1000"}})
	e.Step(2, ConfigureTenants{Tenants: []work.Tenant{{Name: "ann", LimitGPUs: 4}, {Name: "team", LimitGPUs: 4}}, UserLimitGPUs: 2})
	e.Step(3, ConfigureTenants{UserLimitGPUs: 2})
	for name, want := range map[string]float64{"ann": 2, "team": 0} {
		if got, known := e.Tenant(name); !known || got.LimitGPUs != want {
			t.Errorf("%s has a limit of %g, want %g", name, got.LimitGPUs, want)
		}
	}
}
