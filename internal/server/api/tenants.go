package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
)

// tenantAPI manages tenants and their secrets.
type tenantAPI struct{ *server }

func (s *tenantAPI) routes() {
	const tag = "tenants"
	const one = "/v1/tenants/{name}"
	register(s.server, op{id: "list-tenants", method: get, path: "/v1/tenants", summary: "List tenants by name; a tenant sees itself", tag: tag}, s.listTenants)
	register(s.server, op{id: "get-tenant", method: get, path: one, summary: "Show a tenant", tag: tag}, s.getTenant)
	register(s.server, op{id: "put-tenant", method: put, path: one, summary: "Create or update a tenant; its tokens are kept", tag: tag}, s.putTenant)
	register(s.server, op{id: "delete-tenant", method: del, path: one, summary: "Remove a tenant that has no unfinished tasks", tag: tag, status: 204}, s.deleteTenant)
	s.secretRoutes()
}

// NamePath names a tenant.
type NamePath struct {
	Name string `path:"name" maxLength:"128" doc:"Name of the tenant"`
}

// tenantViews shows the tenants that the caller may see and that are wanted, by name.
func (s *tenantAPI) tenantViews(c caller, wanted func(name string) bool) []apitype.Tenant {
	out := []apitype.Tenant{}
	s.host.Read(func(e *engine.Engine) {
		tokens := map[string]int{}
		for _, t := range e.Tokens() {
			tokens[t.Tenant]++
		}
		index := map[string]int{}
		for _, t := range e.Tenants() {
			if !c.owns(t.Name) || !wanted(t.Name) {
				continue
			}
			index[t.Name] = len(out)
			x := apitype.Tenant{Name: t.Name, LimitGPUs: t.LimitGPUs, Guarantee: t.GuaranteeGPUs, MaxWaiting: t.MaxWaiting, MaxRunning: t.MaxRunning,
				Weight: cmp.Or(t.Weight, 1), Tokens: tokens[t.Name], HeldGPUs: float64(e.HeldMilli(t.Name)) / 1000}
			x.Configured = t.Source == work.FromConfig
			x.Limits, x.Held = resourcesOf(e, t)
			out = append(out, x)
		}
		for _, t := range e.Tasks() {
			i, ok := index[t.Spec.Tenant]
			switch {
			case !ok:
			case t.State == work.Queued:
				out[i].Waiting++
			case t.Lease() != nil:
				out[i].Running++
			}
		}
	})
	return out
}

// resourcesOf returns a tenant's limits and usage of GPU models, CPU and memory, or nil if it has no such limits.
func resourcesOf(e *engine.Engine, t work.Tenant) (limits, held *apitype.Resources) {
	if len(t.LimitModels) == 0 && t.LimitCPUMilli == 0 && t.LimitMemMiB == 0 {
		return nil, nil
	}
	use := e.Usage(t.Name)
	held = &apitype.Resources{Models: map[string]float64{}, CPUs: cores(use.CPUMilli), MemoryMiB: use.MemMiB}
	for name := range t.LimitModels {
		held.Models[name] = float64(e.HeldOfModel(t.Name, name)) / 1000
	}
	return &apitype.Resources{Models: maps.Clone(t.LimitModels), CPUs: cores(t.LimitCPUMilli), MemoryMiB: t.LimitMemMiB}, held
}

func (s *tenantAPI) listTenants(ctx context.Context, in *NamesQuery) (*answer[apitype.Page[apitype.Tenant]], error) {
	items := s.tenantViews(who(ctx), func(name string) bool { return name > in.After })
	return pageOf(items, in.Limit, func(t apitype.Tenant) string { return t.Name }), nil
}

func (s *tenantAPI) showTenant(c caller, name string) (*answer[apitype.Tenant], error) {
	items := s.tenantViews(c, func(n string) bool { return n == name })
	if len(items) == 0 {
		return nil, unknownTenant(name)
	}
	return answerOf(items[0], nil)
}

func unknownTenant(name string) error {
	return work.Errorf(work.CodeNotFound, "tenant %q not found", name)
}

func (s *tenantAPI) getTenant(ctx context.Context, in *NamePath) (*answer[apitype.Tenant], error) {
	return s.showTenant(who(ctx), in.Name)
}

func (s *tenantAPI) putTenant(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128" pattern:"^[A-Za-z0-9][A-Za-z0-9._-]*$" patternDescription:"letters, digits and . _ -, beginning with a letter or digit"`
	Body apitype.TenantSpec
}) (*answer[apitype.Tenant], error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if !s.host.Known().Tenant(in.Name) { // An interrupted removal may have left secrets under this name.
		if err := s.cfg.Secrets.RemoveAll(in.Name); err != nil {
			return nil, err
		}
	}
	b := in.Body
	t := work.Tenant{Name: in.Name, LimitGPUs: b.LimitGPUs, GuaranteeGPUs: b.Guarantee, MaxWaiting: b.MaxWaiting, MaxRunning: b.MaxRunning, Weight: b.Weight, Owner: s.host.Known().Owner(in.Name)}
	if b.Limits != nil {
		t.LimitModels, t.LimitCPUMilli, t.LimitMemMiB = b.Limits.Models, int64(math.Ceil(b.Limits.CPUs*1000)), b.Limits.MemoryMiB
	} else { // A client that does not know these limits must not lift them.
		s.host.Read(func(e *engine.Engine) {
			old, _ := e.Tenant(in.Name)
			t.LimitModels, t.LimitCPUMilli, t.LimitMemMiB = old.LimitModels, old.LimitCPUMilli, old.LimitMemMiB
		})
	}
	warnings := QuotaWarnings(s.host, []work.Tenant{t})
	if _, err := s.host.Do(ctx, engine.SetTenant{Tenant: t}); err != nil {
		return nil, err
	}
	out, err := s.showTenant(who(ctx), in.Name)
	if err == nil {
		out.Body.Warning = strings.Join(warnings, "\n")
	}
	return out, err
}

func (s *tenantAPI) deleteTenant(ctx context.Context, in *NamePath) (*struct{}, error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if _, err := s.host.Do(ctx, engine.RemoveTenant{Name: in.Name}); err != nil {
		return nil, err
	}
	s.cfg.Models.ForgetTenant(in.Name)
	return nil, s.cfg.Secrets.RemoveAll(in.Name) // A later tenant of this name must not inherit them.
}

// QuotaWarnings describes likely typing errors in quotas that are about to be set: GPU models that no host has, and new
// tenants that are named after no user or group. Neither is an error, since the hardware or the user may come later.
func QuotaWarnings(h interface{ Read(func(*engine.Engine)) }, tenants []work.Tenant) (out []string) {
	var models, known []string
	onKubernetes := false
	h.Read(func(e *engine.Engine) {
		for _, g := range e.GPUs() {
			if !g.Gone() && !slices.Contains(models, g.Model) {
				models = append(models, g.Model)
			}
		}
		for _, t := range e.Tenants() {
			known = append(known, t.Name)
		}
		onKubernetes = isKubernetes(e)
	})
	for _, t := range tenants {
		for _, name := range slices.Sorted(maps.Keys(t.LimitModels)) {
			if !slices.ContainsFunc(models, func(key string) bool { return work.IsModel(name, key) }) {
				out = append(out, fmt.Sprintf("tenant %s has a limit on GPU model %q, which no host has; known models: %s", t.Name, name, someOf(models)))
			}
		}
		if t.Name != work.AnyTenant && !onKubernetes && !slices.Contains(known, t.Name) && !people.Exists(t.Name) {
			out = append(out, fmt.Sprintf("this machine has no user or group named %s, so only tokens can use that tenant; known tenants: %s; local users: %s",
				t.Name, someOf(known), someOf(people.Logins())))
		}
	}
	return out
}

func someOf(names []string) string {
	const most = 20
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
