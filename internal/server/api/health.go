package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
)

// healthRoutes registers cordon, drain and uncordon.
func (s *poolAPI) healthRoutes(g group) {
	for _, action := range []struct {
		name, summary string
		verdict       gpu.Verdict
	}{
		{"cordon", "Mark a GPU unschedulable; running tasks continue", gpu.VerdictCordon},
		{"drain", "Drain a GPU: its tasks are stopped within their grace period and requeued, and its leases cannot be renewed", gpu.VerdictDrain},
		{"uncordon", "Make a cordoned or drained GPU schedulable again, unless it is unhealthy itself", gpu.VerdictNone},
	} {
		register(g, op{
			id:      action.name + "-gpu",
			route:   "POST /v1/gpus/{gpu}/" + action.name,
			summary: action.summary,
		},
			func(ctx context.Context, in *struct {
				GPUPath
				Body *apitype.GPUReason
			}) (*response[apitype.GPU], error) {
				ev := engine.SetGPUVerdict{Action: action.verdict, By: callerFrom(ctx).String()}
				if in.Body != nil {
					ev.Reason = in.Body.Reason
				}
				return s.setVerdict(ctx, in.GPU, ev)
			})
	}
}

// GPUPath names a GPU.
type GPUPath struct {
	GPU string `path:"gpu" maxLength:"128" doc:"Number or UUID of the GPU" example:"3"`
}

// setVerdict cordons, drains or uncordons the named GPU, and returns its new state.
func (s *poolAPI) setVerdict(ctx context.Context, name string, ev engine.SetGPUVerdict) (*response[apitype.GPU], error) {
	g, err := s.Loop.GPU(scopeOf(ctx), name)
	if err != nil {
		return nil, err
	}
	ev.GPU = g.GPU
	if _, err := s.Loop.Apply(ctx, ev); err != nil {
		return nil, err
	}
	updated, err := s.Loop.GPU(scopeOf(ctx), name)
	if ev.Action == gpu.VerdictNone {
		auditRecordOf(ctx).warning = updated.Warning
	}
	return respond(updated, err)
}

func (s *poolAPI) getGPU(ctx context.Context, in *GPUPath) (*response[apitype.GPU], error) {
	return respond(s.Loop.GPU(scopeOf(ctx), in.GPU))
}
