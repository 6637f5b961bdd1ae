package api

import (
	"context"
	"fmt"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/site/people"
)

// neighbour is a caller who uses this machine, and whose tenant is made at the first call.
func (s *server) neighbour(ctx context.Context, id auth.Identity) (caller, error) {
	if id.Tenant != "" {
		if err := s.ownTenantOf(ctx, id); err != nil {
			return caller{}, err
		}
	}
	return caller{Identity: id}, nil
}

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

// runsAs fills in whom a task runs as: its submitter, else the user whom its tenant was made for.
// No caller can say so. Without either it is as the settings say.
func (s *server) runsAs(ctx context.Context, spec *work.Spec) error {
	if spec.User = who(ctx).User; spec.User != nil || !s.cfg.AsUsers {
		return nil
	}
	var uid uint32
	if n, err := fmt.Sscanf(s.host.Known().Owner(spec.Tenant), auth.OwnerFormat, &uid); n != 1 || err != nil {
		return nil //nolint:nilerr // it is nobody's, or a group's
	}
	p, err := people.ByID(uid)
	if err != nil {
		return work.Errorf(work.CodeConflict, "tasks of tenant %s run as its user, and %s", spec.Tenant, err)
	}
	spec.User = &p.User
	return nil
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

// keepShell puts the shell that a task was typed in where only its program finds it. The limits
// are those of the process that calls, not what it says.
func (s *server) keepShell(ctx context.Context, spec *work.Spec, said *apitype.Shell) (err error) {
	if said == nil {
		return nil
	}
	shell := secrets.Shell{Dir: said.Dir, Environ: said.Environ}
	if said.Upload != "" {
		shell.Upload = uploadOf(who(ctx), said.Upload)
	}
	if said.Umask != "" {
		mask, err := strconv.ParseInt(said.Umask, 8, 32)
		if err != nil {
			return work.Errorf(work.CodeInvalid, "invalid umask %q: expected an octal number such as 022", said.Umask)
		}
		shell.Umask = new(int(mask))
	}
	if c := who(ctx); spec.User != nil && c.typed() {
		if shell.Limits, err = people.LimitsOf(c.Peer.PID, c.Peer.UID); err != nil {
			return work.Errorf(work.CodeConflict, "%s", err)
		}
	}
	spec.Shell, err = s.cfg.Secrets.KeepShell(spec.Tenant, spec.Key, shell)
	return err
}
