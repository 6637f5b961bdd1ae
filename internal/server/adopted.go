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

// line lets a site queue workloads that gpupool did not create, such as Kubernetes pods.
type line struct {
	*loop.Host // provides the queries
	c          config.Config
}

var (
	_ site.Queue    = line{}
	_ site.Follower = line{}
)

// adopter is the actor that events about adopted workloads are attributed to.
const adopter = "the site"

// Submit implements site.Queue.
func (l line) Submit(ctx context.Context, all []work.Spec) []site.Submitted {
	var evs []engine.Event
	tenantOf := map[string]string{} // A spec's Tenant holds its namespace until it is mapped below.
	for _, s := range all {
		if tenantOf[s.Tenant] != "" {
			continue
		}
		name := l.TenantOf(s.Tenant)
		tenantOf[s.Tenant] = name
		if !l.Known().Tenant(name) {
			evs = append(evs, engine.SetTenant{Tenant: work.Tenant{Name: name}})
		}
	}
	tenants := len(evs)
	for _, s := range all {
		s.Tenant = tenantOf[s.Tenant]
		s.Pool = cmp.Or(s.Pool, l.c.WorkPools()[0].Name)
		s.Grace = min(s.Grace, max(time.Duration(l.c.Allocation.MaxGrace), time.Duration(l.c.Allocation.Grace)))
		evs = append(evs, engine.Submit{Spec: s})
	}
	out := make([]site.Submitted, 0, len(all))
	for _, x := range l.DoAll(ctx, evs...)[tenants:] {
		out = append(out, site.Submitted{Task: x.Task, Err: x.Err})
	}
	return out
}

// Hold implements site.Queue.
func (l line) Hold(ctx context.Context, id work.TaskID, on bool) error {
	_, err := l.Do(ctx, engine.Hold{Task: id, On: on, By: adopter})
	return err
}

// Amend implements site.Queue.
func (l line) Amend(ctx context.Context, id work.TaskID, r work.Request) error {
	_, err := l.Do(ctx, engine.Change{Task: id, Request: &r, By: adopter})
	return err
}

// Cancel implements site.Queue.
func (l line) Cancel(ctx context.Context, id work.TaskID) error {
	_, err := l.Do(ctx, engine.Cancel{Task: id, By: adopter})
	return err
}

// SetNodeSets implements site.Queue.
func (l line) SetNodeSets(ctx context.Context, sets map[string][]string) error {
	_, err := l.Do(ctx, engine.SetNodeSets{Sets: sets})
	return err
}

// Rebind implements site.Follower.
func (l line) Rebind(ctx context.Context, all []site.Binding) map[work.Owner]site.Part {
	var ev engine.Rebind
	for _, b := range all {
		ev.Bindings = append(ev.Bindings, engine.Binding(b))
	}
	if _, err := l.Do(ctx, ev); err != nil {
		return nil // The site reports them again.
	}
	return l.BoundParts(all)
}

// NoteStatus implements site.Follower.
func (l line) NoteStatus(ctx context.Context, all []site.Status) {
	var evs []engine.Event
	for _, s := range all {
		evs = append(evs, engine.NoteStatus{Task: s.Task, Epoch: s.Epoch, Status: strings.ToValidUTF8(s.Text, "?")})
	}
	l.DoAll(ctx, evs...)
}

// Protect implements site.Follower.
func (l line) Protect(ctx context.Context, tasks map[work.TaskID]bool) {
	l.Do(ctx, engine.Protect{Tasks: tasks}) //nolint:errcheck // The site reports it again.
}

// StartOverdue implements site.Follower.
func (l line) StartOverdue(ctx context.Context, x site.Overdue) {
	x.Why = strings.ToValidUTF8(x.Why, "?")
	l.Do(ctx, engine.StartOverdue(x)) //nolint:errcheck // the site reports it again
}
