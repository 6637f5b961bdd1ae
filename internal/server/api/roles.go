package api

import (
	"context"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/gpupool/gpupool/internal/core/work"
)

// rule is the permission that an operation requires. From least to most privileged, the roles are inference, viewer,
// tenant, operator and admin.
type rule struct {
	minRole    work.Role
	allTenants bool // the caller must see all tenants
	forTasks   bool // see isOpenToConfinedTask
	forRevoked bool // see isOpenToRevokedTask
	forClients bool // it is part of calling models
}

const (
	asViewer   = work.RoleViewer
	asTenant   = work.RoleTenant
	asOperator = work.RoleOperator
	asAdmin    = work.RoleAdmin
)

// ruleOf returns an operation's rule. Unlisted operations, such as changes to tenants, require an admin. Handlers
// further restrict a tenant to its own resources.
func ruleOf(id string) rule {
	r := roleRuleOf(id)
	r.forTasks = isOpenToConfinedTask(id)
	r.forRevoked = isOpenToRevokedTask(id)
	r.forClients = r.minRole == work.RoleInference || id == inferenceOp
	return r
}

func roleRuleOf(id string) rule {
	switch id {
	case "whoami", "list-models", "get-model", "model-usage":
		return rule{minRole: work.RoleInference}
	case "report", "events", "list-hosts", "list-gpus", "get-gpu", "get-map", "list-pools", "get-slurm-site", "pool-shadow",
		"list-tasks", "get-task", "explain-task", "task-logs", "attach-task", "list-leases", "get-lease", "list-tenants",
		"get-tenant", "list-teams", "get-team", "list-secrets", "list-bookings", "model-requests", "model-activity", "task-overview", "next-gpu", "task-use",
		"rejected-pods", "running-requests", "task-attempts", "booking-outlook", endSessionOp:
		return rule{minRole: asViewer}
	case "get-rollout":
		return rule{minRole: asViewer, allTenants: true}
	case "task-files", "put-upload", "open-session", "submit-task", "cancel-task", "hold-task", "release-task",
		"checkpoint-task", "park-task", "wake-task", "resize-task", "preempt-task", "signal-task", "exec-task",
		"forward-task", "change-task", "finish-task", "rerun-task", "make-booking", "delete-booking", "create-lease",
		"renew-lease", "renew-leases", "release-lease", "ask-model", "put-secret", "delete-secret", "list-tokens",
		"make-token", "revoke-token", "list-ended-tasks", "remove-tasks", "confirm-fetch":
		return rule{minRole: asTenant}
	case "model-host", "put-model", "delete-model", "update-model", "load-model", "unload-model", "model-logs",
		"undo-model", "restart-model", "export-models", "model-files",
		"sleep-model", "delete-host", "cordon-gpu", "drain-gpu", "uncordon-gpu", "cordon-gpus", "drain-gpus", "uncordon-gpus",
		"set-pool-mode", "start-rollout", "stop-rollout":
		return rule{minRole: asOperator, allTenants: true}
	}
	return rule{minRole: asAdmin, allTenants: true}
}

// describe describes the rule for the OpenAPI document.
func (r rule) describe() string {
	switch {
	case r.minRole == asAdmin:
		return "For admins only."
	case r.minRole == asOperator:
		return "For operators and admins."
	case r.minRole == asTenant:
		return "For tenants, operators and admins."
	case r.allTenants:
		return "For callers who see all tenants."
	}
	return ""
}

// permit returns a middleware that records the operation ID for the audit log, and rejects unauthorized callers before
// their input is parsed.
func permit(id string, writes bool) func(huma.Context, func(huma.Context)) {
	r := ruleOf(id)
	return func(ctx huma.Context, next func(huma.Context)) {
		rec := auditRecordOf(ctx.Context())
		rec.operation, rec.mutates = id, writes
		c, r := callerFrom(ctx.Context()), r
		if managesOwnKeys(id) && !c.signedIn() {
			r = rule{minRole: asAdmin, allTenants: true}
		}
		if err := r.permits(c, writes && id != endSessionOp); err != nil {
			_, w := humago.Unwrap(ctx)
			writeError(w, err)
			return
		}
		next(ctx)
	}
}

// authorizeWrite is for a read request whose parameters make it a write, such as an attach with input. It marks the
// request for the audit log, and checks it against the rule of operationID.
func authorizeWrite(ctx context.Context, operationID string) error {
	auditRecordOf(ctx).mutates = true
	return ruleOf(operationID).permits(callerFrom(ctx), true)
}

func (r rule) permits(c caller, writes bool) error {
	switch {
	case c.revoked && !r.forRevoked:
		return work.Forbiddenf("the token that submitted task %[1]d was revoked, so it may only report on itself: "+
			"a member of its tenant or an admin can adopt it with gpupool task release %[1]d", c.Peer.Task)
	case c.onlyTask() != 0 && !r.forTasks:
		return work.Forbiddenf("task %d runs as nobody, so it may only report on itself, and submit and follow tasks: "+
			"give it a token with --secret GPUPOOL_TOKEN", c.onlyTask())
	case c.Role == work.RoleInference && r.minRole != work.RoleInference:
		return work.Forbiddenf("this is an inference key of tenant %s, which can only call models", c.Tenant)
	case c.Tenant == work.ModelsTenant && !r.forClients: // Earlier releases have issued such tokens and sessions.
		return work.Forbiddenf("you are %s, and can only call models: %s", c, modelsHaveNoMembers)
	case !c.Role.AtLeast(r.minRole) && c.isLocalShell() && c.AdminGroup != "":
		return work.Forbiddenf("only %s may do that; you are %s. To join the admins' group (auth.users.admins): "+
			"sudo usermod -aG %s %s, then log in again",
			describeMinRole(r.minRole), c, c.AdminGroup, c.User.Name)
	case !c.Role.AtLeast(r.minRole):
		return work.Forbiddenf("only %s may do that; you are %s", describeMinRole(r.minRole), c)
	case r.allTenants && !c.seesAllTenants():
		return work.Forbiddenf("only callers who see all tenants may do that; you are %s", c)
	case writes && c.readOnly:
		return work.Forbiddenf("this token is read-only; you are %s", c)
	}
	return nil
}

func describeMinRole(r work.Role) string {
	switch r {
	case asAdmin:
		return "an admin"
	case asOperator:
		return "an operator or an admin"
	case asTenant:
		return "a tenant, an operator or an admin"
	}
	return "someone with a role"
}
