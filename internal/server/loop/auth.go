package loop

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// AuthSnapshot is an immutable copy of the tenants and tokens, so that authentication never waits for a commit.
// It is replaced before the reply to a change: once a revocation returns, the token no longer works.
type AuthSnapshot struct {
	Tenants      map[string]work.Tenant // by name, as they were set
	Teams        map[string]work.Tenant // likewise; the names have work.TeamPrefix
	Tokens       Tokens
	TenantsBegan map[string]work.TaskID // see engine.Engine.TenantsBegan
}

// HasTenant reports whether a tenant exists.
func (a *AuthSnapshot) HasTenant(name string) bool {
	_, exists := a.Tenants[name]
	return exists
}

// Entry returns a tenant or a team.
func (a *AuthSnapshot) Entry(name string) (t work.Tenant, exists bool) {
	if t, exists = a.Tenants[name]; !exists {
		t, exists = a.Teams[name]
	}
	return t, exists
}

// Auth returns the committed tenants and tokens. It takes no lock, and stays valid after a failed commit.
func (l *Loop) Auth() *AuthSnapshot { return l.auth.Load() }

// loadAuth makes the first snapshot.
func (l *Loop) loadAuth() {
	l.tokens = newTokens(l.state.Tokens())
	a := &AuthSnapshot{Tokens: l.tokens.clone()}
	l.copyTenants(a)
	l.auth.Store(a)
}

// refreshAuth replaces the snapshot if committed facts have changed it. The caller holds the lock.
func (l *Loop) refreshAuth(facts []engine.Fact) {
	var tokensChanged, tenantsChanged, legacyTokensChanged bool
	for _, f := range facts {
		switch f := f.(type) {
		case engine.TokenSet:
			l.tokens.set(f.Token)
			tokensChanged = true
		case engine.TokenSpent:
			if t, exists := l.tokens.Get(f.ID); exists {
				t.Spent = f.Spent
				l.tokens.set(t)
				tokensChanged = true
			}
		case engine.TokenRemoved:
			l.tokens.remove(f.ID)
			tokensChanged = true
		case engine.TenantSet:
			tenantsChanged = true
			legacyTokensChanged = legacyTokensChanged || !f.KeepTokens
		case engine.TeamSet, engine.TeamRemoved:
			tenantsChanged = true
		case engine.TenantRemoved:
			tenantsChanged, legacyTokensChanged = true, true
		}
	}
	switch {
	case legacyTokensChanged: // No fact names those.
		l.loadAuth()
	case tokensChanged || tenantsChanged:
		a := *l.Auth()
		a.Tokens = l.tokens.clone()
		if tenantsChanged {
			l.copyTenants(&a)
		}
		l.auth.Store(&a)
	}
}

func (l *Loop) copyTenants(a *AuthSnapshot) {
	a.Tenants, a.TenantsBegan = map[string]work.Tenant{}, l.state.TenantsBegan()
	for _, t := range l.state.Tenants() {
		a.Tenants[t.Name] = t
	}
	a.Teams = map[string]work.Tenant{}
	for _, t := range l.state.Teams() {
		a.Teams[t.Name] = t
	}
}
