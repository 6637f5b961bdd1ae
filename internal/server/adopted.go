package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// line lets a site queue workloads that gpupool did not create, such as Kubernetes pods.
type line struct {
	h *loop.Host
	c config.Config
}

var _ site.Queue = line{}

// adopter is the actor that events about adopted workloads are attributed to.
const adopter = "the site"

// Submit implements site.Queue.
func (l line) Submit(ctx context.Context, all []work.Spec) []site.Submitted {
	known := map[string]bool{}
	l.h.Read(func(e *engine.Engine) {
		for i := range all {
			all[i].Tenant = e.TenantOf(all[i].Tenant)
			_, known[all[i].Tenant] = e.Tenant(all[i].Tenant)
		}
	})
	var evs []engine.Event
	for _, s := range all {
		if !known[s.Tenant] {
			evs, known[s.Tenant] = append(evs, engine.SetTenant{Tenant: work.Tenant{Name: s.Tenant}}), true
		}
	}
	tenants := len(evs)
	for _, s := range all {
		s.Pool = cmp.Or(s.Pool, l.c.WorkPools()[0].Name)
		s.Grace = min(s.Grace, max(time.Duration(l.c.Allocation.MaxGrace), time.Duration(l.c.Allocation.Grace)))
		evs = append(evs, engine.Submit{Spec: s})
	}
	out := make([]site.Submitted, 0, len(all))
	for _, x := range l.h.DoAll(ctx, evs)[tenants:] {
		out = append(out, site.Submitted{Task: x.Task, Err: x.Err})
	}
	return out
}

// Hold implements site.Queue.
func (l line) Hold(ctx context.Context, id work.TaskID, on bool) error {
	_, err := l.h.Do(ctx, engine.Hold{Task: id, On: on, By: adopter})
	return err
}

// Amend implements site.Queue.
func (l line) Amend(ctx context.Context, id work.TaskID, r work.Request) error {
	_, err := l.h.Do(ctx, engine.Change{Task: id, Request: &r, By: adopter})
	return err
}

// Cancel implements site.Queue.
func (l line) Cancel(ctx context.Context, id work.TaskID) error {
	_, err := l.h.Do(ctx, engine.Cancel{Task: id, By: adopter})
	return err
}

// Adopted implements site.Queue.
func (l line) Adopted() (out []site.Adopted) {
	l.h.Read(func(e *engine.Engine) {
		for _, t := range e.Tasks() {
			if t.Spec.Adopted == "" || t.State.Terminal() {
				continue
			}
			a := site.Adopted{Task: t.ID, Name: t.Spec.Adopted, Members: t.Spec.Request.Count(), Waits: t.State == work.Queued, Held: t.Held, Idles: t.Use.Kind == elastic.Idle, Epoch: t.Epoch}
			a.Request = t.Spec.Request
			a.Tenant = t.Spec.Tenant
			a.Loose = t.Spec.Loose
			a.Stopped = t.Held && t.Spec.Hold
			if x := t.Lease(); x != nil {
				a.Idles = a.Idles || x.Reason.Code == work.Idle
				for _, p := range x.Parts {
					a.Parts = append(a.Parts, sitePart(e, t, p))
				}
			}
			out = append(out, a)
		}
	})
	return out
}

func sitePart(e *engine.Engine, t *engine.Task, p *engine.Part) site.Part {
	out := site.Part{Host: e.Hosts()[p.Host].Info.Name, Request: t.Spec.Request, Runs: p.Phase == engine.PhaseRunning}
	out.Done = p.Phase == engine.PhaseEnded && p.Exit != nil && p.Exit.OK() && !t.Lease().Closing
	for _, s := range p.Slices {
		out.Slices = append(out.Slices, driver.Slice{GPUID: e.GPUs()[s.GPU].ID, Slice: s})
	}
	return out
}

// SetNodeSets implements site.Queue.
func (l line) SetNodeSets(ctx context.Context, sets map[string][]string) error {
	_, err := l.h.Do(ctx, engine.SetNodeSets{Sets: sets})
	return err
}

// Rebind implements site.Follower.
func (l line) Rebind(ctx context.Context, all []site.Binding) map[work.Owner]site.Part {
	var ev engine.Rebind
	for _, b := range all {
		ev.Bindings = append(ev.Bindings, engine.Binding(b))
	}
	if _, err := l.h.Do(ctx, ev); err != nil {
		return nil // The site reports them again.
	}
	out := map[work.Owner]site.Part{}
	l.h.Read(func(e *engine.Engine) {
		for _, b := range all {
			if t := e.Task(b.Owner.Task); t != nil && t.Lease() != nil && t.Epoch == b.Owner.Epoch && b.Owner.Member < len(t.Lease().Parts) {
				out[b.Owner] = sitePart(e, t, t.Lease().Parts[b.Owner.Member])
			}
		}
	})
	return out
}

// NoteStatus implements site.Follower.
func (l line) NoteStatus(ctx context.Context, all []site.Status) {
	var evs []engine.Event
	for _, s := range all {
		evs = append(evs, engine.NoteStatus{Task: s.Task, Epoch: s.Epoch, Status: strings.ToValidUTF8(s.Text, "?")})
	}
	l.h.DoAll(ctx, evs)
}

// Protect implements site.Follower.
func (l line) Protect(ctx context.Context, tasks map[work.TaskID]bool) {
	l.h.Do(ctx, engine.Protect{Tasks: tasks}) //nolint:errcheck // The site reports it again.
}

// TenantOf implements site.Follower.
func (l line) TenantOf(namespace string) (tenant string) {
	l.h.Read(func(e *engine.Engine) { tenant = e.TenantOf(namespace) })
	return tenant
}

// StartOverdue implements site.Follower.
func (l line) StartOverdue(ctx context.Context, x site.Overdue) {
	x.Why = strings.ToValidUTF8(x.Why, "?")
	l.h.Do(ctx, engine.StartOverdue(x)) //nolint:errcheck // the site reports it again
}

// WhyStopping implements site.Follower.
func (l line) WhyStopping(id work.TaskID) (why work.Reason, final bool) {
	l.h.Read(func(e *engine.Engine) {
		if t := e.Task(id); t != nil && t.Lease() != nil {
			why = t.Lease().Reason
			final = t.Lease().Then.Terminal() && (why.Code == work.RunLimit || why.Code == work.Idle)
		}
	})
	return why, final
}

// Why implements site.Queue.
func (l line) Why(ids []work.TaskID) map[work.TaskID]string {
	out := map[work.TaskID]string{}
	l.h.Read(func(e *engine.Engine) {
		for _, id := range ids {
			if t := e.Task(id); t == nil || t.State != work.Queued {
				continue
			}
			x, err := e.Explain(id)
			if err != nil {
				continue
			}
			text := fmt.Sprintf("queued as task %d, with %d ahead of it: %s", id, x.Ahead, x.Reason.Msg)
			if at := x.Start.Likely; at != 0 && at != math.MaxInt64 {
				text += "; expected to start at " + at.Std().Format("15:04 MST on 2 January")
			}
			out[id] = text
		}
	})
	return out
}

// Headroom implements site.Queue.
func (l line) Headroom(namespace string) (tenant string, milli int) {
	l.h.Read(func(e *engine.Engine) {
		tenant, milli = e.TenantOf(namespace), math.MaxInt
		if t, _ := e.Tenant(tenant); t.LimitGPUs > 0 {
			milli = int(t.LimitGPUs*1000) - e.HeldMilli(tenant)
		}
	})
	return tenant, milli
}

// Lacks implements site.Queue.
func (l line) Lacks(id work.TaskID) (lacks bool) {
	l.h.Read(func(e *engine.Engine) {
		if t := e.Task(id); t != nil && t.State == work.Queued {
			lacks = slices.Contains([]work.Code{work.WaitGPUs, work.WaitHost, work.WaitTurn, work.WaitCapacity, work.WaitReserved, work.WaitGuarantee}, e.Why(t).Code)
		}
	})
	return lacks
}
