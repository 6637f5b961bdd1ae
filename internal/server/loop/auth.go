package loop

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Known is an immutable copy of the tenants and tokens, so that authentication never waits for a commit.
// It is replaced before the reply to a change: once a revocation returns, the token no longer works.
type Known struct {
	Tenants     map[string]work.Tenant // by name
	Tokens      map[string]work.Token  // by ID
	TokensByAge []work.Token           // oldest first
}

// Tenant reports whether a tenant exists.
func (a *Known) Tenant(name string) bool {
	_, exists := a.Tenants[name]
	return exists
}

// Known returns the committed tenants and tokens. It takes no lock, and stays valid after a failed commit.
func (h *Host) Known() *Known { return h.auth.Load() }

// refreshAuth rebuilds the snapshot. The caller holds the lock.
func (h *Host) refreshAuth() {
	a := &Known{map[string]work.Tenant{}, map[string]work.Token{}, h.state.Tokens()}
	for _, t := range h.state.Tenants() {
		a.Tenants[t.Name] = t
	}
	for _, t := range a.TokensByAge {
		a.Tokens[t.ID] = t
	}
	h.auth.Store(a)
}

func changesAuth(f engine.Fact) bool {
	switch f.(type) {
	case engine.TenantSet, engine.TenantRemoved, engine.TokenSet, engine.TokenRemoved:
		return true
	}
	return false
}
