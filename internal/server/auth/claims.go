package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// claims is the payload of a verified token.
type claims map[string]any

// lookup returns the claim of that name, or else the nested one at a path such as Keycloak's realm_access.roles.
// Names themselves may have dots: Auth0's are URLs.
func (c claims) lookup(path string) any {
	if value, ok := c[path]; ok {
		return value
	}
	for i, r := range path {
		if r != '.' {
			continue
		}
		if nested, ok := c[path[:i]].(map[string]any); ok {
			return claims(nested).lookup(path[i+1:])
		}
	}
	return nil
}

func (c claims) text(path string) string {
	s, _ := c.lookup(path).(string)
	return s
}

// list returns a claim that is a list of strings, or a space-separated string.
func (c claims) list(path string) (out []string) {
	switch value := c.lookup(path).(type) {
	case string:
		return strings.Fields(value)
	case []any:
		for _, x := range value {
			if s, ok := x.(string); ok {
				out = append(out, s)
			}
		}
	}
	return out
}

// checkAudience accepts a token that was issued for gpupool. Two providers need special cases: Entra ID's v1 access
// tokens have the audience api://CLIENT, and Keycloak's access tokens have the audience "account" and name the client
// only in the azp claim.
func (c claims) checkAudience(audience []string, want string) error {
	keycloak := c.text("typ") == "Bearer" && c.text("azp") == want &&
		!slices.ContainsFunc(audience, func(a string) bool { return a != "account" })
	if keycloak || slices.Contains(audience, want) || slices.Contains(audience, "api://"+want) {
		return nil
	}
	return fmt.Errorf("expected audience %q, got %q", want, audience)
}

// assignRole fills in the role and tenant that the claims give. Keycloak sends a group as /NAME if its mapper is
// set to full paths.
func (c claims) assignRole(id *Identity, o OIDCOptions) (err error) {
	groups := c.list(o.GroupsClaim)
	candidates := slices.Clone(groups)
	for _, g := range groups {
		candidates = append(candidates, strings.TrimPrefix(g, "/"))
	}
	tenant := c.text(o.TenantClaim)
	tenants := c.list(o.TenantClaim)
	if o.TenantClaim == "email" && fmt.Sprint(c["email_verified"]) == "false" { // Some providers send a string.
		return errors.New("its email address names the tenant, but is not verified: verify it at your identity provider")
	}
	multipleTenants := tenant == "" && len(tenants) > 1
	switch {
	case multipleTenants: // Such a user must not become a viewer of all tenants.
		o.Groups.Viewers = nil
	case tenant == "" && len(tenants) == 1:
		tenant = tenants[0]
	}
	if id.Role, id.Tenant, err = o.Groups.role(candidates, strings.TrimPrefix(tenant, "/")); err == nil {
		return nil
	}
	switch {
	case multipleTenants:
		return fmt.Errorf("its claim %s names several tenants, %q, and a user can have only one", o.TenantClaim, tenants)
	case c.lookup("_claim_names.groups") != nil || c["hasgroups"] != nil:
		return errors.New("you are in more groups than Entra ID puts into a token: " +
			"an admin can emit only the groups assigned to the application, or use app roles (groups_claim: roles)")
	}
	return fmt.Errorf("%w: it has no claim %s, and its claim %s is %q", err, o.TenantClaim, o.GroupsClaim, groups)
}
