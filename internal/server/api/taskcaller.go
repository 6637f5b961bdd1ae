package api

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// A task that was submitted with a token runs under an account that the configuration chose, and that tenants may share.
// On the Unix socket, its processes therefore stand for its tenant, and not for that account.

// taskCaller returns the caller for a process of such a task. account is the identity of its Unix user, if it has one.
func (a *authenticator) taskCaller(account auth.Identity) (_ caller, ok bool) {
	peer := account.Peer
	if peer.Task == 0 {
		return caller{}, false
	}
	t := a.Loop.Status(peer.Task)
	if t.Spec == nil || t.State.Terminal() || t.Spec.User != nil || t.Spec.Tenant == work.ModelsTenant {
		return caller{}, false
	}
	id := auth.Identity{Kind: auth.KindTask, ID: auth.OwnerOf(peer.UID), Name: fmt.Sprint("task ", t.ID), Peer: peer}
	switch {
	case account.Role != asAdmin:
		id.Role, id.Tenant = asTenant, t.Spec.Tenant
		id.Peer.Confined = true
	case t.Spec.Tenant == DefaultTenant:
		return caller{}, false
	default: // It runs as the server's user, and could read the admin token.
		id.Role, id.DefaultTenant = asAdmin, t.Spec.Tenant
	}
	return caller{Identity: id}, true
}

// onlyTask returns the task to which the caller is confined, or 0. Other tenants' processes run as nobody too, and can
// interfere with it, so it reaches only itself and what it has submitted.
func (c caller) onlyTask() work.TaskID {
	if c.Kind == auth.KindTask && c.Role != asAdmin && c.Peer.UID == auth.NobodyUID {
		return c.Peer.Task
	}
	return 0
}

// isOpenToConfinedTask reports whether a caller with an onlyTask may use an operation.
func isOpenToConfinedTask(operationID string) bool {
	switch operationID {
	case "whoami", "checkpoint-task", "finish-task", "renew-lease", "renew-leases", "submit-task",
		"get-task", "list-tasks", "explain-task", "task-logs", "attach-task", "signal-task", "exec-task", "cancel-task",
		"get-slurm-site", "list-pools", "list-hosts": // sbatch and Ray size their submissions by these.
		return true
	}
	return false
}
