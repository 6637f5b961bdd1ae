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
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/people"
)

// tenantAPI manages tenants and their secrets.
type tenantAPI struct{ *server }

func (s *tenantAPI) routes() {
	g := s.group("tenants")
	register(g, op{
		id:      "list-tenants",
		route:   "GET /v1/tenants",
		summary: "List tenants by name; a tenant sees itself",
	}, s.listTenants)
	register(g, op{id: "get-tenant", route: "GET /v1/tenants/{name}", summary: "Show a tenant"}, s.getTenant)
	register(g, op{
		id:      "put-tenant",
		route:   "PUT /v1/tenants/{name}",
		summary: "Create or update a tenant; its tokens are kept",
	}, s.putTenant)
	register(g, op{
		id:      "delete-tenant",
		route:   "DELETE /v1/tenants/{name}",
		summary: "Remove a tenant that has no unfinished tasks",
	}, s.deleteTenant)
	s.secretRoutes()
}

// NamePath names a tenant.
type NamePath struct {
	Name string `path:"name" maxLength:"128" doc:"Name of the tenant"`
}

func (s *tenantAPI) listTenants(ctx context.Context, in *NamesQuery) (*response[apitype.Page[apitype.Tenant]], error) {
	items := s.Loop.Tenants(scopeOf(ctx), in.After)
	return pageOf(items, in.Limit, func(t apitype.Tenant) string { return t.Name }), nil
}

func unknownTenant(name string) error {
	return work.NotFoundf("tenant %q not found", name)
}

func (s *tenantAPI) getTenant(ctx context.Context, in *NamePath) (*response[apitype.Tenant], error) {
	items := s.Loop.Tenants(query.Scope{Tenant: in.Name}, "")
	if len(items) == 0 || !callerFrom(ctx).owns(in.Name) {
		return nil, unknownTenant(in.Name)
	}
	return respond(items[0], nil)
}

func (s *tenantAPI) putTenant(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128" pattern:"^[A-Za-z0-9][A-Za-z0-9._-]*$" patternDescription:"letters, digits and . _ -, beginning with a letter or digit"`
	Body apitype.TenantSpec
}) (*response[apitype.Tenant], error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	old, exists := s.Loop.Auth().Tenants[in.Name]
	if !exists { // An interrupted removal may have left secrets under this name.
		if err := s.Secrets.RemoveAll(in.Name); err != nil {
			return nil, err
		}
	}
	b := in.Body
	t := work.Tenant{
		Name:          in.Name,
		LimitGPUs:     b.LimitGPUs,
		GuaranteeGPUs: b.Guarantee,
		MaxWaiting:    b.MaxWaiting,
		MaxRunning:    b.MaxRunning,
		Weight:        b.Weight,
		Owner:         old.Owner,
		ZeroGuarantee: b.Guarantee == 0 && *cmp.Or(b.ZeroGuarantee, &old.ZeroGuarantee),
	}
	if b.Limits != nil {
		t.LimitModels = b.Limits.Models
		t.LimitCPUMilli = int64(math.Ceil(b.Limits.CPUs * 1000))
		t.LimitMemMiB = b.Limits.MemoryMiB
	} else { // Older clients omit these limits, so keep the current ones.
		t.LimitModels = old.LimitModels
		t.LimitCPUMilli = old.LimitCPUMilli
		t.LimitMemMiB = old.LimitMemMiB
	}
	warnings := QuotaWarnings(s.Loop, []work.Tenant{t})
	if _, err := s.Loop.Apply(ctx, engine.SetTenant{Tenant: t}); err != nil {
		return nil, err
	}
	out, err := s.getTenant(ctx, &NamePath{in.Name})
	if err == nil {
		out.Body.Warning = strings.Join(warnings, "\n")
	}
	return out, err
}

func (s *tenantAPI) deleteTenant(ctx context.Context, in *NamePath) (*struct{}, error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if _, err := s.Loop.Apply(ctx, engine.RemoveTenant{Name: in.Name}); err != nil {
		return nil, err
	}
	s.Models.ForgetTenant(in.Name)
	return nil, s.Secrets.RemoveAll(in.Name) // A later tenant of this name must not inherit them.
}

// QuotaWarnings describes likely typing errors in quotas that are about to be set: GPU models that no host has, and new
// tenants that are named after no user or group. Neither is an error, since the hardware or the user may come later.
func QuotaWarnings(l *loop.Loop, tenants []work.Tenant) (out []string) {
	models := l.GPUModels()
	known := slices.Sorted(maps.Keys(l.Auth().Tenants))
	onKubernetes := l.OnKubernetes()
	for _, t := range tenants {
		for _, name := range slices.Sorted(maps.Keys(t.LimitModels)) {
			if !slices.ContainsFunc(models, func(key string) bool { return work.MatchesModel(name, key) }) {
				out = append(out, fmt.Sprintf("tenant %s has a limit on GPU model %q, which no host has; known models: %s",
					t.Name, name, abbreviate(models)))
			}
		}
		if t.Name != work.TenantDefaultsName && !onKubernetes && !slices.Contains(known, t.Name) && !people.Exists(t.Name) {
			out = append(out, fmt.Sprintf("this machine has no user or group named %s, so only tokens can use that tenant; known tenants: %s; local users: %s",
				t.Name, abbreviate(known), abbreviate(people.Logins())))
		}
	}
	return out
}

func abbreviate(names []string) string {
	const maxNames = 20
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
