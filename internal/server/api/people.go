package api

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// ownTenantOf makes sure that the tenant of a user is theirs. One that an admin made before has
// no owner yet, and becomes theirs: who has which name here is the admin's to say.
func (s *server) ownTenantOf(ctx context.Context, id auth.Identity) error {
	if s.host.Known().Owner(id.Pays) == id.Owner {
		return nil
	}
	s.tenants.Lock()
	defer s.tenants.Unlock()
	t := work.Tenant{Name: id.Pays, LimitGPUs: s.cfg.NewTenants}
	s.host.Read(func(e *engine.Engine) {
		if old, known := e.Tenant(t.Name); known {
			t = old
		}
	})
	switch t.Owner {
	case id.Owner: // made meanwhile
		return nil
	case "":
	default:
		return work.Errorf(work.CodeForbidden, "tenant %s belongs to %s, a previous user with your name (you are %s): an admin must remove it first (gpupool tenants remove %s)", t.Name, t.Owner, id.Owner, t.Name)
	}
	if !s.host.Known().Tenant(t.Name) {
		if err := s.cfg.Secrets.RemoveAll(t.Name); err != nil { // as in putTenant
			return err
		}
	}
	t.Owner = id.Owner
	_, err := s.host.Do(ctx, engine.SetTenant{Tenant: t})
	return err
}

// mayEnter refuses who would become another user of this machine by reaching into a task: those of
// one group may share a tenant.
func (s *server) mayEnter(c caller, t *engine.Task) error {
	u := t.Spec.User
	if u == nil || c.Role.AtLeast(asOperator) || c.User != nil && c.User.UID == u.UID ||
		c.User == nil && s.host.Known().Owner(c.Tenant) == auth.OwnerOf(u.UID) {
		return nil
	}
	return work.Errorf(work.CodeForbidden, "task %d runs as user %s: only that user and admins can access it", t.ID, u.Name)
}

// pays is the tenant of what a caller does who names none; "" = it is not known.
func (s *server) pays(c caller) string {
	if c.Pays == "" && c.Kind == auth.KindUser && s.host.Known().Tenant(FirstTenant) {
		return FirstTenant
	}
	return c.Pays
}
