package server

import (
	"cmp"
	"context"
	"maps"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site"
)

// siteQueue adapts the event loop for a site (the backend that runs tasks). The site uses it to queue, or "adopt",
// workloads that gpupool did not create, such as Kubernetes pods, and to report their state.
type siteQueue struct {
	*loop.Loop  // provides the queries
	cfg         config.Config
	defaultPool string
}

var (
	_ site.Queue   = siteQueue{}
	_ site.PodSync = siteQueue{}
)

// siteActor is the actor that events about adopted workloads are attributed to.
const siteActor = "the site"

// Submit implements site.Queue. The site puts a Kubernetes namespace into each spec's Tenant. Submit replaces it with
// the tenant of that namespace, and first creates the tenants that do not exist yet.
func (q siteQueue) Submit(ctx context.Context, specs []work.Spec) []site.Submitted {
	var evs []engine.Event
	tenantOf := map[string]string{}
	for _, s := range specs {
		if tenantOf[s.Tenant] != "" {
			continue
		}
		name := q.TenantOf(s.Tenant)
		tenantOf[s.Tenant] = name
		if !q.Auth().HasTenant(name) {
			evs = append(evs, engine.SetTenant{Tenant: work.Tenant{Name: name, Owner: access.LocalUsers(q.cfg).Namesake(name)}})
		}
	}
	tenantEventCount := len(evs)

	for _, s := range specs {
		s.Tenant = tenantOf[s.Tenant]
		s.Pool = cmp.Or(s.Pool, q.defaultPool)
		s.Grace = min(s.Grace, q.cfg.Allocation.LongestGrace())
		evs = append(evs, engine.Submit{Spec: s})
	}

	out := make([]site.Submitted, 0, len(specs))
	for _, result := range q.ApplyAll(ctx, evs...)[tenantEventCount:] {
		out = append(out, site.Submitted{Task: result.Task, Err: result.Err})
	}
	return out
}

// Hold implements site.Queue.
func (q siteQueue) Hold(ctx context.Context, id work.TaskID, on bool) error {
	_, err := q.Apply(ctx, engine.Hold{Task: id, On: on, By: siteActor})
	return err
}

// Amend implements site.Queue.
func (q siteQueue) Amend(ctx context.Context, id work.TaskID, r work.Request) error {
	_, err := q.Apply(ctx, engine.ChangeSpec{Task: id, Request: &r, By: siteActor})
	return err
}

// SetSubPriority implements site.Queue.
func (q siteQueue) SetSubPriority(ctx context.Context, id work.TaskID, value int32) error {
	_, err := q.Apply(ctx, engine.ChangeSpec{Task: id, SubPriority: &value, By: siteActor})
	return err
}

// Cancel implements site.Queue.
func (q siteQueue) Cancel(ctx context.Context, id work.TaskID) error {
	_, err := q.Apply(ctx, engine.Cancel{Task: id, By: siteActor})
	return err
}

// SetNodeSets implements site.Queue.
func (q siteQueue) SetNodeSets(ctx context.Context, sets map[string][]string) error {
	_, err := q.Apply(ctx, engine.SetNodeSets{Sets: sets})
	return err
}

// SetRejected implements site.Queue.
func (q siteQueue) SetRejected(all []site.Rejected) {
	var list []apitype.RejectedPods
	for _, x := range all {
		list = append(list, apitype.RejectedPods{
			Tenant:    q.TenantOf(x.Namespace),
			Namespace: x.Namespace,
			Name:      x.Name,
			Pool:      cmp.Or(x.Pool, q.defaultPool),
			Pods:      x.Pods,
			Reason:    x.Reason,
		})
	}
	q.SetRejectedPods(list)
}

// Rebind implements site.PodSync.
func (q siteQueue) Rebind(ctx context.Context, bindings []site.Binding) map[work.Owner]site.Part {
	var ev engine.Rebind
	for _, b := range bindings {
		ev.Bindings = append(ev.Bindings, engine.Binding(b))
	}
	if _, err := q.Apply(ctx, ev); err != nil {
		return nil // The site reports them again.
	}
	return q.BoundParts(bindings)
}

// NoteStatus implements site.PodSync.
func (q siteQueue) NoteStatus(ctx context.Context, statuses []site.Status) {
	var evs []engine.Event
	for _, s := range statuses {
		evs = append(evs, engine.NoteStatus{Task: s.Task, Epoch: s.Epoch, Status: strings.ToValidUTF8(s.Text, "?")})
	}
	q.ApplyAll(ctx, evs...)
}

// Protect implements site.PodSync.
func (q siteQueue) Protect(ctx context.Context, tasks map[work.TaskID]bool) {
	q.Apply(ctx, engine.Protect{Tasks: tasks}) //nolint:errcheck // The site reports it again.
}

// NoteObstacles implements site.PodSync.
func (q siteQueue) NoteObstacles(ctx context.Context, obstacles work.PodObstacles) {
	ev := engine.NotePodObstacles{Terminating: maps.Clone(obstacles.Terminating), BudgetsUnknown: obstacles.BudgetsUnknown}
	q.Apply(ctx, ev) //nolint:errcheck // The site reports it again.
}

// SetPodRules implements site.Queue.
func (q siteQueue) SetPodRules(ctx context.Context, rules map[string]work.PodRules) error {
	_, err := q.Apply(ctx, engine.SetPodRules{Workloads: rules})
	return err
}

// StartOverdue implements site.PodSync.
func (q siteQueue) StartOverdue(ctx context.Context, overdue site.Overdue) {
	overdue.Reason = strings.ToValidUTF8(overdue.Reason, "?")
	q.Apply(ctx, engine.StartOverdue(overdue)) //nolint:errcheck // the site reports it again
}
