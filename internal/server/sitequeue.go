package server

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site"
)

// siteQueue lets a site queue workloads that gpupool did not create, such as Kubernetes pods.
type siteQueue struct {
	*loop.Loop // provides the queries
	cfg        config.Config
}

var (
	_ site.Queue    = siteQueue{}
	_ site.Follower = siteQueue{}
)

// siteActor is the actor that events about adopted workloads are attributed to.
const siteActor = "the site"

// Submit implements site.Queue.
func (q siteQueue) Submit(ctx context.Context, all []work.Spec) []site.Submitted {
	var evs []engine.Event
	tenantOf := map[string]string{} // A spec's Tenant holds its namespace until it is mapped below.
	for _, s := range all {
		if tenantOf[s.Tenant] != "" {
			continue
		}
		name := q.TenantOf(s.Tenant)
		tenantOf[s.Tenant] = name
		if !q.Auth().HasTenant(name) {
			evs = append(evs, engine.SetTenant{Tenant: work.Tenant{Name: name}})
		}
	}
	tenants := len(evs)
	for _, s := range all {
		s.Tenant = tenantOf[s.Tenant]
		s.Pool = cmp.Or(s.Pool, q.cfg.WorkPools()[0].Name)
		s.Grace = min(s.Grace, max(time.Duration(q.cfg.Allocation.MaxGrace), time.Duration(q.cfg.Allocation.Grace)))
		evs = append(evs, engine.Submit{Spec: s})
	}
	out := make([]site.Submitted, 0, len(all))
	for _, x := range q.ApplyAll(ctx, evs...)[tenants:] {
		out = append(out, site.Submitted{Task: x.Task, Err: x.Err})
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
	_, err := q.Apply(ctx, engine.Change{Task: id, Request: &r, By: siteActor})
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

// Rebind implements site.Follower.
func (q siteQueue) Rebind(ctx context.Context, all []site.Binding) map[work.Owner]site.Part {
	var ev engine.Rebind
	for _, b := range all {
		ev.Bindings = append(ev.Bindings, engine.Binding(b))
	}
	if _, err := q.Apply(ctx, ev); err != nil {
		return nil // The site reports them again.
	}
	return q.BoundParts(all)
}

// NoteStatus implements site.Follower.
func (q siteQueue) NoteStatus(ctx context.Context, all []site.Status) {
	var evs []engine.Event
	for _, s := range all {
		evs = append(evs, engine.NoteStatus{Task: s.Task, Epoch: s.Epoch, Status: strings.ToValidUTF8(s.Text, "?")})
	}
	q.ApplyAll(ctx, evs...)
}

// Protect implements site.Follower.
func (q siteQueue) Protect(ctx context.Context, tasks map[work.TaskID]bool) {
	q.Apply(ctx, engine.Protect{Tasks: tasks}) //nolint:errcheck // The site reports it again.
}

// StartOverdue implements site.Follower.
func (q siteQueue) StartOverdue(ctx context.Context, x site.Overdue) {
	x.Why = strings.ToValidUTF8(x.Why, "?")
	q.Apply(ctx, engine.StartOverdue(x)) //nolint:errcheck // the site reports it again
}
