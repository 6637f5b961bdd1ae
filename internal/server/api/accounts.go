package api

import (
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Accounts says which tenants run their tasks as the same Unix user.
type Accounts struct {
	Shared     string            // the user of tenants without their own; empty if sharing it exposes nothing
	ByTenant   map[string]string // process.users
	HasSignIns bool              // a claim or a certificate can name a tenant, so its members need no token
}

// markSharedAccount sets SharedAccount on the tenants that run as the shared user, if there are two or more.
func (s *tenantAPI) markSharedAccount(tenants []apitype.Tenant) {
	accounts, state := s.Accounts, s.Loop.Auth()
	if accounts.Shared == "" {
		return
	}
	hasToken := map[string]bool{}
	for _, t := range state.TokensByAge {
		hasToken[t.Tenant] = hasToken[t.Tenant] || t.Role == asTenant
	}
	sharing := map[string]bool{}
	for name, t := range state.Tenants {
		user, isMapped := accounts.ByTenant[name]
		hasOwnUser := isMapped && user != accounts.Shared || strings.HasPrefix(t.Owner, "uid ")
		canSignIn := accounts.HasSignIns && t.Owner == "" && name != DefaultTenant
		if !hasOwnUser && name != work.ModelsTenant && (hasToken[name] || canSignIn) {
			sharing[name] = true
		}
	}
	for i, t := range tenants {
		if len(sharing) > 1 && sharing[t.Name] {
			tenants[i].SharedAccount = accounts.Shared
		}
	}
}
