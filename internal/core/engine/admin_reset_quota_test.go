package engine

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestResetQuotaFollowsLaterDefaults(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.step(SetDefaults{Defaults: work.Tenant{LimitGPUs: 1}})
	wantLimits := map[string]float64{"ann": 2, work.ModelsTenant: 0}
	for name := range wantLimits {
		l.step(SetTenant{Tenant: work.Tenant{Name: name, LimitGPUs: 8, GuaranteeGPUs: 1, Weight: 3}})
		l.step(ResetQuota{Tenant: name})
	}
	l.step(SetDefaults{Defaults: work.Tenant{LimitGPUs: 2}})
	for name, want := range wantLimits {
		if got := l.e.admin.Quota.Tenant(name); got.LimitGPUs != want || got.GuaranteeGPUs != 0 || got.Weight != 0 {
			t.Errorf("got %+v, want only a limit of %g", got, want)
		}
	}
	l.step(ConfigureTenants{Tenants: []work.Tenant{{Name: "filed", LimitGPUs: 1}}})
	for _, name := range []string{"filed", "unknown", work.TenantDefaultsName} {
		if l.e.admin.ResetQuota(control.ResetQuota{Tenant: name}) == nil {
			t.Errorf("the quota of %s was reset", name)
		}
	}
}
