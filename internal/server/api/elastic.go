package api

import (
	"fmt"
	"maps"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/events"
)

// addElastic adds a task's idle and resize policies, its utilisation and its planned move.
func (v view) addElastic(out *apitype.Task, t *engine.Task) {
	x := t.Spec.Elastic
	out.OnIdle, out.OnResize, out.Signal = string(x.OnIdle), string(x.OnResize), x.Signal
	out.NoShare, out.NoPreempt, out.Labels = x.NoShare, x.NoPreempt, maps.Clone(x.Labels)
	out.MinGPUs, out.MaxGPUs = cores(int64(x.MinMilli)), cores(int64(x.MaxMilli))
	if t.State.Terminal() {
		return
	}
	if t.Size != nil {
		out.Resized = t.Size.String()
	}
	out.ResizedBy = t.SizedBy
	if t.State == work.StateRunning && t.Use.Kind != "" {
		out.Usage = &apitype.Judged{Kind: string(t.Use.Kind), Since: t.Use.Since.Std(), Compute: t.Use.Compute, MemoryMiB: t.Use.MemMiB, Text: events.Use(t.Use)}
	}
	if t.Plan != nil {
		out.Plan = v.plan(t)
	}
}

// plan describes a planned resize or migration. It names the preemptor only if that belongs to the same tenant.
func (v view) plan(t *engine.Task) *apitype.Plan {
	p := t.Plan
	out := &apitype.Plan{Move: string(p.Move), At: p.At.Std(), Reason: reason(p.Reason)}
	switch {
	case p.Move == work.MoveAway: // The size does not change.
	case p.To != nil:
		out.To = p.To.String()
	case t.Spec.Request.GPUs > 0 && t.Spec.MaxMilli > 1000*t.Spec.Request.GPUs: // The size depends on the GPUs that are free then.
		out.To = fmt.Sprintf("%d to %d whole GPUs", t.Spec.Request.GPUs, t.Spec.MaxMilli/1000)
	default:
		out.To = t.Spec.Request.String()
	}
	if w := v.Task(p.For); w != nil && w.Spec.Tenant == t.Spec.Tenant {
		out.For = uint64(w.ID)
	}
	out.Text = events.Plan(*out)
	return out
}
