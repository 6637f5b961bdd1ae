package cachescope

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// Rules is what a model's engines need to keep its callers apart.
type Rules struct {
	Scopes          Record
	TracksScopes    bool // its engines ignore a salt, so Scopes decides how they run
	MarksChats      bool // they are llama.cpp's, whose scopes are tenants
	SharesCache     bool // its definition says that all callers share their cache
	CachesPooling   bool // see engine.Kind.CachesPooling
	NeverPools      bool // see engine.Kind.NeverPools
	SharesDiskCache bool // see engine.SharesDiskCache
}

// usesCache reports whether a call reads the cache, or leaves a prompt there that others could read.
func (m *Rules) usesCache(s Record, c Call) bool {
	if c.Pools && !m.CachesPooling && (m.NeverPools || s.IsEmpty()) {
		return false
	}
	return m.TracksScopes && c.Scope != ""
}

// unmarkedOwner is the one tenant whose unmarked calls a marked engine may get, or "" if there is none yet.
func (m *Rules) unmarkedOwner(s Record) string {
	if m.SharesDiskCache { // It has the prompts of the bare engine, whose chats had no marks either.
		return cmp.Or(s.First, Operators)
	}
	return s.Unmarked
}

// MustRecord reports whether a call changes the model's record. No engine may get it before that is stored.
func (m *Rules) MustRecord(c Call) bool { return m.Recorded(m.Scopes, c) != m.Scopes }

// Recorded returns the model's record after a call.
func (m *Rules) Recorded(s Record, c Call) Record {
	switch {
	case !m.usesCache(s, c):
		return s
	case !m.MarksChats:
		return s.with(c.Scope)
	}
	s.ByTenant = true
	if c.Tagged {
		s.Tagged = true
		return s
	}
	// Operators have had the model to themselves, without tags. A new engine has none of their prompts.
	if s.First == Operators && c.Tenant != Operators && !s.Several && !m.SharesDiskCache {
		s = s.Cleared()
	}
	if s.imitates(c) {
		s.Several = true
	}
	if s = s.with(c.Tenant); c.Unmarked {
		s.Unmarked = cmp.Or(s.Unmarked, c.Tenant)
		s.SeveralUnmarked = s.SeveralUnmarked || m.unmarkedOwner(s) != c.Tenant || s.imitates(c)
	}
	return s
}

// Admits reports whether one of the model's engines may get a call that has been recorded. Its present launch always may.
func (m *Rules) Admits(engineKind string, l Launch, c Call) bool {
	s := m.Scopes
	kind, _ := engine.Find(engineKind) // An unknown kind does not start.
	hasSlots := kind.Isolation.NoRAMCache != ""
	takesSalt := !hasSlots && (!m.CachesPooling || kind.Isolation.NoPrefixCache == "")
	switch {
	case m.SharesCache, !m.usesCache(s, c), takesSalt, l.Separation == Steered, l.Separation == Uncached:
		return true
	case l.Epoch != s.Epoch:
		return false
	case !hasSlots:
		return !s.Several || s.First == c.Scope
	case l.Separation == Marked && !c.Unmarked:
		return !s.CannotMark(l.ID)
	case c.Tagged:
		return true
	case s.imitates(c):
		return false
	case l.Separation == Marked:
		return m.unmarkedOwner(s) == c.Tenant
	}
	return s.First == c.Tenant
}
