package loop

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// AuthSnapshot is an immutable copy of the tenants and tokens, so that authentication never waits for a commit.
// It is replaced before the reply to a change: once a revocation returns, the token no longer works.
type AuthSnapshot struct {
	Tenants      map[string]work.Tenant // by name
	Tokens       map[string]work.Token  // by ID
	TokensByAge  []work.Token           // oldest first
	TenantsBegan map[string]work.TaskID // see engine.Engine.TenantsBegan
}

// HasTenant reports whether a tenant exists.
func (a *AuthSnapshot) HasTenant(name string) bool {
	_, exists := a.Tenants[name]
	return exists
}

// Auth returns the committed tenants and tokens. It takes no lock, and stays valid after a failed commit.
func (l *Loop) Auth() *AuthSnapshot { return l.auth.Load() }

// refreshAuth rebuilds the snapshot. The caller holds the lock.
func (l *Loop) refreshAuth() {
	a := &AuthSnapshot{map[string]work.Tenant{}, map[string]work.Token{}, l.state.Tokens(), l.state.TenantsBegan()}
	for _, t := range l.state.Tenants() {
		a.Tenants[t.Name] = t
	}
	for _, t := range a.TokensByAge {
		a.Tokens[t.ID] = t
	}
	l.auth.Store(a)
}

func changesAuth(f engine.Fact) bool {
	switch f.(type) {
	case engine.TenantSet, engine.TenantRemoved, engine.TokenSet, engine.TokenRemoved:
		return true
	}
	return false
}
