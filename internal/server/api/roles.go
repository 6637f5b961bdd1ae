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
}

const (
	asViewer   = work.RoleViewer
	asTenant   = work.RoleTenant
	asOperator = work.RoleOperator
	asAdmin    = work.RoleAdmin
)

// rules maps operation IDs to permissions. Handlers further restrict a tenant to its own resources.
var rules = map[string]rule{
	"whoami":          {work.RoleInference, false},
	"report":          {asViewer, false},
	"events":          {asViewer, false},
	"list-hosts":      {asViewer, false},
	"list-gpus":       {asViewer, false},
	"get-gpu":         {asViewer, false},
	"get-map":         {asViewer, false},
	"list-pools":      {asViewer, false},
	"get-slurm-site":  {asViewer, false},
	"pool-shadow":     {asViewer, false},
	"get-rollout":     {asViewer, true},
	"list-tasks":      {asViewer, false},
	"get-task":        {asViewer, false},
	"explain-task":    {asViewer, false},
	"task-logs":       {asViewer, false},
	"attach-task":     {asViewer, false},
	"task-files":      {asTenant, false},
	"put-upload":      {asTenant, false},
	"list-leases":     {asViewer, false},
	"get-lease":       {asViewer, false},
	"list-tenants":    {asViewer, false},
	"get-tenant":      {asViewer, false},
	"list-secrets":    {asViewer, false},
	"open-session":    {asTenant, false},
	"submit-task":     {asTenant, false},
	"cancel-task":     {asTenant, false},
	"hold-task":       {asTenant, false},
	"release-task":    {asTenant, false},
	"checkpoint-task": {asTenant, false},
	"park-task":       {asTenant, false},
	"wake-task":       {asTenant, false},
	"resize-task":     {asTenant, false},
	"preempt-task":    {asTenant, false},
	"signal-task":     {asTenant, false},
	"exec-task":       {asTenant, false},
	"forward-task":    {asTenant, false},
	"change-task":     {asTenant, false},
	"finish-task":     {asTenant, false},
	"rerun-task":      {asTenant, false},
	"list-bookings":   {asViewer, false},
	"make-booking":    {asTenant, false},
	"delete-booking":  {asTenant, false},
	"create-lease":    {asTenant, false},
	"renew-lease":     {asTenant, false},
	"renew-leases":    {asTenant, false},
	"release-lease":   {asTenant, false},
	"list-models":     {work.RoleInference, false},
	"get-model":       {work.RoleInference, false},
	"model-usage":     {work.RoleInference, false},
	"model-host":      {asOperator, true},
	"put-model":       {asOperator, true},
	"delete-model":    {asOperator, true},
	"ask-model":       {asTenant, false},
	"update-model":    {asOperator, true},
	"load-model":      {asOperator, true},
	"unload-model":    {asOperator, true},
	"model-logs":      {asOperator, true},
	"sleep-model":     {asOperator, true},
	"model-requests":  {asViewer, false},
	"model-activity":  {asViewer, false},
	"put-secret":      {asTenant, false},
	"delete-secret":   {asTenant, false},
	"delete-host":     {asOperator, true},
	"cordon-gpu":      {asOperator, true},
	"drain-gpu":       {asOperator, true},
	"uncordon-gpu":    {asOperator, true},
	"set-pool-mode":   {asOperator, true},
	"start-rollout":   {asOperator, true},
	"stop-rollout":    {asOperator, true},
	"put-tenant":      {asAdmin, true},
	"delete-tenant":   {asAdmin, true},
	"create-token":    {asAdmin, true},
	"revoke-tokens":   {asAdmin, true},
	"list-tokens":     {asTenant, false},
	"make-token":      {asTenant, false},
	"rotate-token":    {asAdmin, true},
	"revoke-token":    {asTenant, false},
	"get-audit":       {asAdmin, true},
}

// ruleOf returns an operation's rule. Unlisted operations require an admin.
func ruleOf(id string) rule {
	if r, known := rules[id]; known {
		return r
	}
	return rule{asAdmin, true}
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
			r = rule{asAdmin, true}
		}
		if err := r.permits(c, writes); err != nil {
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
	case c.Role == work.RoleInference && r.minRole != work.RoleInference:
		return work.Errorf(work.CodeForbidden, "this is an inference key of tenant %s, which can only call models", c.Tenant)
	case !c.Role.AtLeast(r.minRole) && c.isLocalShell():
		return work.Errorf(work.CodeForbidden, "only %s may do that; you are %s. To join the admins' group (auth.users.admins): "+
			"sudo usermod -aG gpupool %s, then log in again",
			describeMinRole(r.minRole), c, c.User.Name)
	case !c.Role.AtLeast(r.minRole):
		return work.Errorf(work.CodeForbidden, "only %s may do that; you are %s", describeMinRole(r.minRole), c)
	case r.allTenants && !c.seesAllTenants():
		return work.Errorf(work.CodeForbidden, "only callers who see all tenants may do that; you are %s", c)
	case writes && c.readOnly:
		return work.Errorf(work.CodeForbidden, "this token is read-only; you are %s", c)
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
