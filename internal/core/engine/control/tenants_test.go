package control

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/state/statetest"
	"github.com/gpupool/gpupool/internal/core/work"
)

func newAdmin() *Admin {
	st, s := statetest.New(work.Pool{})
	st.Record = func(f state.Fact) { s.Quota.Apply(f) }
	return NewAdmin(st, s, nil)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestUnlistedUserGetsDefaultLimit(t *testing.T) {
	am := newAdmin()
	must(t, am.SetTenant(work.Tenant{Name: "ann", Owner: "uid 1000"}))
	must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: "ann", LimitGPUs: 4}, {Name: "team", LimitGPUs: 4}}, UserLimitGPUs: 2}))
	must(t, am.ConfigureTenants(TenantFile{UserLimitGPUs: 2}))
	for name, want := range map[string]float64{"ann": 2, "team": 0} {
		if got := am.Quota.Tenant(name); got == nil || got.LimitGPUs != want {
			t.Errorf("%s is %+v, want a limit of %g", name, got, want)
		}
	}
}

func TestRefusedTenantKeepsQuotaAndNamespace(t *testing.T) {
	for _, refused := range []string{"a", ""} {
		am := newAdmin()
		must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: "a", LimitGPUs: 4, Namespaces: []string{"dev"}}}}))
		must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: "b", LimitGPUs: 1, Namespaces: []string{"dev"}}}, Refused: []string{refused}}))
		a, b := am.Quota.Tenant("a"), am.Quota.Tenant("b")
		if a.LimitGPUs != 4 || len(a.Namespaces) != 1 || b.LimitGPUs != 1 || len(b.Namespaces) != 0 {
			t.Errorf("with %q refused, got %+v and %+v", refused, a, b)
		}
	}
}

func TestSetDefaults(t *testing.T) {
	am := newAdmin()
	expect := func(when string, want map[string]float64) {
		t.Helper()
		for name, limit := range want {
			if got := am.Quota.Tenant(name); got.LimitGPUs != limit {
				t.Errorf("%s, %s has a limit of %g, want %g", when, name, got.LimitGPUs, limit)
			}
		}
	}
	for _, tenant := range []work.Tenant{{Name: "bare"}, {Name: "own", LimitGPUs: 5}, {Name: work.ModelsTenant}} {
		must(t, am.SetTenant(tenant))
	}
	must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: work.TenantDefaultsName, LimitGPUs: 2}}}))
	expect("with the file's defaults", map[string]float64{"bare": 0})
	if am.SetDefaults(SetDefaults{Defaults: work.Tenant{LimitGPUs: 3}}) == nil {
		t.Error("defaults were accepted that the next reload would undo")
	}
	must(t, am.SetDefaults(SetDefaults{Defaults: work.Tenant{LimitGPUs: 2}}))
	expect("with the same by command", map[string]float64{"bare": 2, "own": 5, work.ModelsTenant: 0})
	must(t, am.ConfigureTenants(TenantFile{}))
	must(t, am.SetDefaults(SetDefaults{Defaults: work.Tenant{LimitGPUs: 3}}))
	must(t, am.ConfigureTenants(TenantFile{}))
	must(t, am.SetTenant(work.Tenant{Name: "new"}))
	expect("after a reload of a file without defaults", map[string]float64{"bare": 3, "new": 3, "own": 5})
}

func TestResetQuotaFollowsLaterDefaults(t *testing.T) {
	am := newAdmin()
	must(t, am.SetTenant(work.Tenant{Name: work.ModelsTenant}))
	must(t, am.SetDefaults(SetDefaults{Defaults: work.Tenant{LimitGPUs: 1}}))
	wantLimits := map[string]float64{"ann": 2, work.ModelsTenant: 0}
	for name := range wantLimits {
		must(t, am.SetTenant(work.Tenant{Name: name, LimitGPUs: 8, GuaranteeGPUs: 1, Weight: 3}))
		must(t, am.ResetQuota(ResetQuota{Tenant: name}))
	}
	must(t, am.SetDefaults(SetDefaults{Defaults: work.Tenant{LimitGPUs: 2}}))
	for name, want := range wantLimits {
		if got := am.Quota.Tenant(name); got.LimitGPUs != want || got.GuaranteeGPUs != 0 || got.Weight != 0 {
			t.Errorf("got %+v, want only a limit of %g", got, want)
		}
	}
	must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: "filed", LimitGPUs: 1}}}))
	for _, name := range []string{"filed", "unknown", work.TenantDefaultsName} {
		if am.ResetQuota(ResetQuota{Tenant: name}) == nil {
			t.Errorf("the quota of %s was reset", name)
		}
	}
}

func TestNoNamespaceBelongsToTheModels(t *testing.T) {
	am := newAdmin()
	expect := func(namespace, want string) {
		t.Helper()
		if got := am.Quota.TenantOf(namespace); got != want {
			t.Errorf("the namespace %s belongs to %s, want %s", namespace, got, want)
		}
	}
	expect("models", work.NamesakeTenant)
	must(t, am.ConfigureTenants(TenantFile{Tenants: []work.Tenant{{Name: "models", Namespaces: []string{"serving"}}, {Name: "ml", Namespaces: []string{"models"}}}}))
	expect("serving", work.NamesakeTenant)
	expect("models", "ml")
	expect("research", "research")
}
