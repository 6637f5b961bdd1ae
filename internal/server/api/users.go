package api

import (
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// ensureUserTenant creates the tenant of a local user, or checks that it is theirs. Package owners decides about one that
// an admin created.
func (s *server) ensureUserTenant(ctx context.Context, id auth.Identity) error {
	name := id.DefaultTenant
	if s.Loop.Auth().Tenants[name].Owner == id.Owner {
		return nil
	}
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	switch t, exists := s.Loop.Auth().Tenants[name]; {
	case t.Owner == id.Owner: // A concurrent request has created it.
		return nil
	case t.Owner != "":
		return work.Forbiddenf("tenant %s belongs to %s, a previous user with your name (you are %s): "+
			"an admin must remove it first (gpupool tenants remove %s)",
			name, t.Owner, id.Owner, name)
	case exists:
		return s.Owners.Claim(ctx, s.Loop, name, id.Owner)
	}
	if err := s.clearName(name, time.Time{}); err != nil {
		return err
	}
	_, err := s.Loop.Apply(ctx, engine.SetTenant{Tenant: work.Tenant{Name: name, Owner: id.Owner, LimitGPUs: s.UserTenantLimit}})
	return err
}

// accessibleTask is taskStatus followed by checkTaskAccess.
func (s *server) accessibleTask(ctx context.Context, id work.TaskID) (query.TaskStatus, error) {
	t, err := s.taskStatus(ctx, id)
	if err != nil {
		return t, err
	}
	return t, s.checkTaskAccess(callerFrom(ctx), t)
}

// checkTaskAccess rejects a caller who would gain another Unix user's privileges through exec, attach or similar access
// to a task. Owning the task's tenant is not enough, because a Unix group may share one tenant.
func (s *server) checkTaskAccess(c caller, t query.TaskStatus) error {
	u := t.Spec.User
	isRootWorker := u != nil && u.UID == 0 && t.Spec.Tenant == serving.WorkerTenant
	if isRootWorker && (c.User == nil || c.User.UID != 0) { // The operator role must not give root access.
		return work.Forbiddenf("task %d is a model worker that runs as root: only root on the server's machine can access it", t.ID)
	}
	// c.User is the Unix user that the caller's tasks run as, or nil for the server's default.
	if u == nil || // the task has no Unix user of its own
		c.Role.AtLeast(asOperator) ||
		c.User != nil && c.User.UID == u.UID || // the caller is that user
		c.User == nil && s.Loop.Auth().Tenants[c.Tenant].Owner == auth.OwnerOf(u.UID) { // the caller's tenant is that user's own
		return nil
	}
	return work.Forbiddenf("task %d runs as user %s: only that user and admins can access it", t.ID, u.Name)
}

// checkMayEnter refuses a caller who would get more rights than their own tasks have, by running a command in a task or
// by sending it input. It applies in addition to checkTaskAccess.
func (s *server) checkMayEnter(c caller, t query.TaskStatus) error {
	own := c.onlyTask() // It has the user of what it has submitted.
	isOwnTask := own != 0 && (t.ID == own || t.Spec.ByTask == own)
	if c.Role == asAdmin || isOwnTask || s.Accounts.SharesServerUser(t.Spec.Tenant) {
		return nil
	}
	// An attempt keeps its user when the configuration changes, or the server is upgraded.
	beganAsServer := t.HoldsResources && s.RunsAsServer != nil && s.RunsAsServer(runner.ID{Task: uint64(t.ID), Epoch: t.ProcessEpoch})
	switch {
	case s.Accounts.ExceedsTenant(t.Spec):
		return work.Forbiddenf("task %d is an admin's own, or runs as the server's user, so only admins can enter it; you are %s", t.ID, c)
	case beganAsServer:
		return work.Forbiddenf("task %[1]d runs as the server's user, so only admins can enter it: gpupool logs -f %[1]d follows it, "+
			"and gpupool task requeue %[1]d restarts it under its tenant's account", t.ID)
	}
	return nil
}

// defaultTenant returns the tenant to use when a submission names none. It is "" if the caller has no default.
func (s *server) defaultTenant(c caller) string {
	if c.DefaultTenant == "" && c.Kind == auth.KindUser && s.Loop.Auth().HasTenant(DefaultTenant) {
		return DefaultTenant
	}
	return c.DefaultTenant
}
