package api

import (
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// A tenant can be several people: a Unix group, or a team whose members have tokens or sign in. They may act on each other's
// tasks by ID, but "all of yours" never means a colleague's.

// personOf returns work.Spec.ByPerson for a caller's submissions.
func (s *server) personOf(c caller) string {
	switch c.Kind {
	case auth.KindOIDC, auth.KindCertificate:
		return string(c.Kind) + " " + c.ID
	case auth.KindTask:
		if parent := s.Loop.Status(c.Peer.Task).Spec; parent != nil {
			return parent.ByPerson
		}
	}
	return ""
}

// submittedBy returns the test of whether a task is the caller's own, for a list of one tenant's tasks. The tenant may be
// empty. An operator who names none asks about the whole server, and has no colleagues to tell apart there.
func (s *server) submittedBy(c caller, tenant string) func(*work.Spec) bool {
	state, person, now := s.Loop.Auth(), s.personOf(c), work.TimeOf(s.now())
	return func(spec *work.Spec) bool {
		owner := state.Tenants[spec.Tenant].Owner
		_, isOneUser := auth.UIDOfOwner(owner)
		switch {
		case isOneUser, c.seesAllTenants() && (tenant == "" || !auth.IsGroupOwner(owner)):
			return true
		case c.User != nil && spec.User != nil:
			return c.User.UID == spec.User.UID
		case spec.ByToken != "" && spec.ByToken == c.token(), spec.ByPerson != "" && spec.ByPerson == person:
			return true
		case auth.IsGroupOwner(owner):
			return false
		}
		// The rest is everybody's: what an admin submitted for the tenant, its pods, and the tasks of a token that was replaced.
		token, exists := state.Tokens.Get(spec.ByToken)
		isColleagues := exists && token.Tenant == spec.Tenant && !token.Expired(now) || spec.ByPerson != "" && !spec.ByAdmin
		return !isColleagues
	}
}
