package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// tenantAPI manages tenants and their secrets.
type tenantAPI struct{ *authenticator }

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
		summary: "Create or update a tenant; its tokens are kept. The name * sets the defaults of all that have no quota of their own",
	}, s.putTenant)
	register(g, op{
		id:      "delete-tenant",
		route:   "DELETE /v1/tenants/{name}",
		summary: "Remove a tenant that has no unfinished tasks",
	}, s.deleteTenant)
	s.teamRoutes()
	s.secretRoutes()
}

// NamePath names a tenant.
type NamePath struct {
	Name string `path:"name" maxLength:"128" doc:"Name of the tenant or team"`
}

func (s *tenantAPI) listTenants(ctx context.Context, in *NamesQuery) (*response[apitype.Page[apitype.Tenant]], error) {
	s.RefreshGroups(ctx, callerFrom(ctx).Tenant)
	items := s.Loop.Tenants(scopeOf(ctx), in.After)
	s.addProblems(ctx, items)
	return pageOf(items, in.Limit, func(t apitype.Tenant) string { return t.Name }), nil
}

func unknownTenant(name string) error {
	return work.NotFoundf("tenant %q not found", name)
}

func (s *tenantAPI) getTenant(ctx context.Context, in *NamePath) (*response[apitype.Tenant], error) {
	if in.Name == work.TenantDefaultsName && scopeOf(ctx).All {
		return respond(s.defaults(), nil)
	}
	if err := callerFrom(ctx).checkOwns(in.Name); err != nil {
		return nil, err
	}
	s.RefreshGroups(ctx, in.Name)
	items := s.Loop.Tenants(query.Scope{Tenant: in.Name}, "")
	s.addProblems(ctx, items)
	if len(items) == 0 {
		return nil, unknownTenant(in.Name)
	}
	return respond(items[0], nil)
}

func (s *tenantAPI) putTenant(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128" pattern:"^([A-Za-z0-9][A-Za-z0-9._-]*|[*])$" patternDescription:"letters, digits and . _ -, beginning with a letter or digit; or * for the defaults"`
	RetryHeader
	Body apitype.TenantSpec
}) (*response[apitype.Tenant], error) {
	return once(ctx, s.server, in.RetryHeader, in, func(ctx context.Context) (*response[apitype.Tenant], error) {
		return s.setTenant(ctx, in.Name, in.Body)
	})
}

// checkQuota checks that a tenant, a team or the defaults are as expected. The caller holds s.tenantMu.
func (s *tenantAPI) checkQuota(name string, expected *apitype.Expected) error {
	if expected == nil {
		return nil
	}
	var rows []apitype.Tenant
	switch {
	case name == work.TenantDefaultsName:
		rows = append(rows, s.defaults())
	case work.IsTeam(name):
		rows = s.Loop.Teams(query.Scope{All: true}, "")
	default:
		rows = s.Loop.Tenants(query.Scope{Tenant: name}, "")
	}
	if i := slices.IndexFunc(rows, func(t apitype.Tenant) bool { return t.Name == name }); i >= 0 {
		return expected.Check(rows[i])
	}
	return expected.Check(apitype.Tenant{})
}

func (s *tenantAPI) setTenant(ctx context.Context, name string, spec apitype.TenantSpec) (*response[apitype.Tenant], error) {
	s.RefreshGroups(ctx, name) // Its user may have left the group that gave it its quota.
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if err := s.checkQuota(name, spec.Expected); err != nil {
		return nil, err
	}
	if spec.Default {
		return s.resetQuota(ctx, name, spec)
	}
	old, exists := s.Loop.Auth().Tenants[name]
	if name == work.TenantDefaultsName {
		old = s.Loop.TenantDefaults()
	} else if !exists {
		if err := s.clearName(name, time.Time{}); err != nil {
			return nil, err
		}
	}
	change, warnings, err := s.changeFor(name, old, spec)
	if err != nil {
		return nil, err
	}
	hurt, err := s.Loop.Administer(ctx, change)
	if err == nil && !exists && name != work.TenantDefaultsName {
		err = s.Owners.Created(ctx, s.Loop, name)
	}
	if err != nil {
		return nil, err
	}
	return s.respondToChange(ctx, name, warnings, hurt)
}

// respondToChange shows a tenant or a team, with what its quotas will not do, and whom they hurt.
func (s *tenantAPI) respondToChange(ctx context.Context, name string, warnings, hurt []string) (*response[apitype.Tenant], error) {
	get := s.getTenant
	if work.IsTeam(name) {
		get = s.getTeam
	}
	out, err := get(ctx, &NamePath{work.TeamName(name)})
	if err == nil {
		out.Body.Warning = strings.Join(slices.Concat(warnings, teamBeyondLimit(s.Loop, name), hurt), "\n")
		out.Body.Affects = strings.Join(hurt, "\n")
	}
	return out, err
}

// resetQuota ends temporary settings, and returns a tenant to the default quotas. The caller holds s.tenantMu.
func (s *tenantAPI) resetQuota(ctx context.Context, name string, spec apitype.TenantSpec) (*response[apitype.Tenant], error) {
	if spec != (apitype.TenantSpec{Default: true, Expected: spec.Expected}) {
		return nil, work.Invalidf("expected default or quotas, got both: a tenant with a quota of its own does not follow the defaults")
	}
	hurt, err := s.Loop.Administer(ctx, engine.ResetQuota{Tenant: name, UserLimitGPUs: s.UserTenantLimit})
	if err != nil {
		return nil, err
	}
	t, _ := s.Loop.Auth().Entry(name)
	return s.respondToChange(ctx, name, QuotaWarnings(s.Loop, []work.Tenant{t}), hurt)
}

func (s *tenantAPI) deleteTenant(ctx context.Context, in *NamePath) (*struct{}, error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if _, err := s.Loop.Apply(ctx, engine.RemoveTenant{Name: in.Name}); err != nil {
		return nil, err
	}
	s.Models.ForgetTenant(in.Name)
	return nil, errors.Join(s.clearName(in.Name, time.Now()), s.endSessionsOf(ctx, in.Name))
}

// clearName removes the secrets, stored responses and Unix account under a tenant's name, which a later tenant must
// not inherit. It is called again, with a zero time, before a tenant is created, because the removal may have been interrupted.
func (s *server) clearName(name string, removedAt time.Time) error {
	return errors.Join(s.Secrets.RemoveAll(name), s.Accounts.Retire(name), s.Models.Gateway.DisownResponses(name, removedAt))
}

// defaults describes the default quotas as a tenant. A weight of 0 means that they set none.
func (s *tenantAPI) defaults() apitype.Tenant {
	d := s.Loop.TenantDefaults()
	out := apitype.Tenant{
		Name:       work.TenantDefaultsName,
		LimitGPUs:  d.LimitGPUs,
		Guarantee:  d.GuaranteeGPUs,
		MaxWaiting: d.MaxWaiting,
		MaxRunning: d.MaxRunning,
		Weight:     d.Weight,
		Configured: d.Name != "" && d.Source != work.FromAdmin,
	}
	if len(d.LimitModels) > 0 || d.LimitCPUMilli+d.LimitMemMiB > 0 {
		out.Limits = &apitype.Resources{Models: d.LimitModels, CPUs: float64(d.LimitCPUMilli) / 1000, MemoryMiB: d.LimitMemMiB}
		out.Held = &apitype.Resources{}
	}
	return out
}

// addProblems warns of a floor that is too small. It marks the tenants that share a Unix user, have one, or keep a login of
// their name out, and those whose entries in the configuration file were refused. That tells of other tenants and users, so
// only callers who see all get it.
func (s *tenantAPI) addProblems(ctx context.Context, tenants []apitype.Tenant) {
	for i, t := range tenants {
		if !scopeOf(ctx).All {
			tenants[i].TeamProblem = ""
		}
		if t.Name == work.ModelsTenant && t.FloorProblem == "" {
			tenants[i].FloorProblem = s.Models.WarnOfSmallFloor()
		}
	}
	if !scopeOf(ctx).All {
		return
	}
	var refused map[string]error
	if s.RefusedTenants != nil {
		refused = s.RefusedTenants()
	}
	for i, t := range tenants {
		stored := s.Loop.Auth().Tenants[t.Name]
		if _, isUser := auth.UIDOfOwner(stored.Owner); !isUser {
			tenants[i].SharedAccount = s.Accounts.Shared(t.Name)
		}
		if t.Name != work.ModelsTenant {
			tenants[i].Owner, tenants[i].NamesakeProblem = stored.Owner, s.Owners.Problem(stored)
		}
		if err := refused[t.Name]; err != nil {
			tenants[i].Problem = err.Error()
		}
	}
	s.addTeamProblems(tenants)
}
