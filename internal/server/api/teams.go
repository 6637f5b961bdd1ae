package api

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A member sees its team's totals, which tell it nothing new of any one team mate.

func (s *tenantAPI) teamRoutes() {
	g := s.group("tenants")
	register(g, op{id: "list-teams", route: "GET /v1/teams", summary: "List teams by name, such as team/vision; a tenant sees its own"}, s.listTeams)
	register(g, op{id: "get-team", route: "GET /v1/teams/{name}", summary: "Show a team"}, s.getTeam)
	register(g, op{id: "put-team", route: "PUT /v1/teams/{name}", summary: "Create or update a team; its members are kept"}, s.putTeam)
	register(g, op{id: "delete-team", route: "DELETE /v1/teams/{name}", summary: "Remove a team; its members and their tasks stay"}, s.deleteTeam)
}

func (s *tenantAPI) listTeams(ctx context.Context, in *NamesQuery) (*response[apitype.Page[apitype.Tenant]], error) {
	return pageOf(s.visibleTeams(ctx, in.After), in.Limit, func(t apitype.Tenant) string { return t.Name }), nil
}

func (s *tenantAPI) visibleTeams(ctx context.Context, after string) []apitype.Tenant {
	s.RefreshGroups(ctx, callerFrom(ctx).Tenant)
	teams := s.Loop.Teams(scopeOf(ctx), after)
	if scopeOf(ctx).All {
		s.addTeamProblems(teams)
	}
	return teams
}

func (s *tenantAPI) getTeam(ctx context.Context, in *NamePath) (*response[apitype.Tenant], error) {
	teams := s.visibleTeams(ctx, "")
	if i := slices.IndexFunc(teams, func(t apitype.Tenant) bool { return t.Name == work.TeamPrefix+in.Name }); i >= 0 {
		return respond(teams[i], nil)
	}
	if !scopeOf(ctx).All { // The answer does not tell whether that team exists.
		return nil, work.NotFoundf("team %q not found: you see only your own", in.Name)
	}
	return nil, work.NotFoundf("team %q not found: gpupool quota lists them", in.Name)
}

func (s *tenantAPI) putTeam(ctx context.Context, in *struct {
	NamePath
	RetryHeader
	Body apitype.TenantSpec
}) (*response[apitype.Tenant], error) {
	if err := work.CheckTeamName(in.Name); err != nil {
		return nil, err
	}
	name := work.TeamPrefix + in.Name
	return once(ctx, s.server, in.RetryHeader, []any{name, in.Body}, func(ctx context.Context) (*response[apitype.Tenant], error) {
		return s.setTeam(ctx, name, in.Body)
	})
}

func (s *tenantAPI) setTeam(ctx context.Context, name string, spec apitype.TenantSpec) (*response[apitype.Tenant], error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if err := s.checkQuota(name, spec.Expected); err != nil {
		return nil, err
	}
	if spec.Default {
		return s.resetQuota(ctx, name, spec)
	}
	change, warnings, err := s.changeFor(name, s.Loop.Auth().Teams[name], spec)
	if err != nil {
		return nil, err
	}
	hurt, err := s.Loop.Administer(ctx, change)
	if err != nil {
		return nil, err
	}
	return s.respondToChange(ctx, name, warnings, hurt)
}

func (s *tenantAPI) deleteTeam(ctx context.Context, in *NamePath) (*struct{}, error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	_, err := s.Loop.Administer(ctx, engine.RemoveTeam{Name: work.TeamPrefix + in.Name})
	return nil, err
}

// addTeamProblems marks the teams whose entries in the configuration file were refused, and the members that were the cause.
func (s *tenantAPI) addTeamProblems(rows []apitype.Tenant) {
	if s.RefusedTeams == nil {
		return
	}
	refused := s.RefusedTeams()
	for i, t := range rows {
		switch err := refused[t.Name]; {
		case err == nil:
		case work.IsTeam(t.Name):
			rows[i].Problem = err.Error()
		default:
			rows[i].TeamProblem = err.Error()
		}
	}
}
