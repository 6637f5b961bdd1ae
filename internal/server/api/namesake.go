package api

import (
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// The tenant that owns the model workers has no members, because they could read its secrets and every tenant's prompts.
// Names from outside pass through work.TenantNamed, new tokens through checkTokenTenant, and older ones meet rule.permits.

const modelsHaveNoMembers = "the tenant " + work.ModelsTenant + " is built in, and only operators and admins act for it. " +
	"A script that manages the models needs an operator's token, and a team needs a tenant of another name, such as " + work.NamesakeTenant

// checkTokenTenant refuses a token that would be a member of the models' tenant. An inference key only calls models.
func checkTokenTenant(t work.Token) error {
	if t.Tenant == work.ModelsTenant && t.Role != work.RoleInference {
		return work.Invalidf("cannot create this token: %s", modelsHaveNoMembers)
	}
	return nil
}

// namesakeNotice tells a person why their tenant is not named like them, until an admin has configured that tenant.
func (s *server) namesakeNotice(c caller) string {
	isPerson := c.Kind != auth.KindToken && c.Kind != auth.KindTask
	if !isPerson || c.Tenant != work.NamesakeTenant {
		return ""
	}
	if t := s.Loop.Auth().Tenants[c.Tenant]; t.Source != work.FromDefaults && !t.HasNoQuota() { // An admin has set its quotas.
		return ""
	}
	return "your tenant is " + work.NamesakeTenant + ", because the name " + work.ModelsTenant + " is reserved for the served models: " +
		"an admin can set your quotas under that name, with gpupool quota set or in the configuration's tenants"
}
