package api

import (
	"context"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// healthRoutes registers cordon, drain and uncordon.
func (s *poolAPI) healthRoutes(tag string) {
	for _, x := range []struct {
		name, says string
		do         gpu.Verdict
	}{
		{"cordon", "Mark a GPU unschedulable; running tasks continue", gpu.VerdictCordon},
		{"drain", "Drain a GPU: its tasks are stopped within their grace period and requeued, and its leases cannot be renewed", gpu.VerdictDrain},
		{"uncordon", "Make a cordoned or drained GPU schedulable again, unless its driver reports it unhealthy", gpu.VerdictNone},
	} {
		register(s.server, op{id: x.name + "-gpu", method: post, path: "/v1/gpus/{gpu}/" + x.name, summary: x.says, tag: tag},
			func(ctx context.Context, in *struct {
				GPUPath
				Body *apitype.GPUReason
			}) (*answer[apitype.GPU], error) {
				ev := engine.JudgeGPU{Do: x.do, By: who(ctx).String()}
				if in.Body != nil {
					ev.Why = in.Body.Reason
				}
				return s.judgeGPU(ctx, in.GPU, ev)
			})
	}
}

// GPUPath names a GPU.
type GPUPath struct {
	GPU string `path:"gpu" maxLength:"128" doc:"Number or UUID of the GPU" example:"3"`
}

func (s *poolAPI) judgeGPU(ctx context.Context, name string, ev engine.JudgeGPU) (*answer[apitype.GPU], error) {
	var err error
	s.host.Read(func(e *engine.Engine) { ev.GPU, err = gpuNumber(e, name) })
	if err != nil {
		return nil, err
	}
	if _, err := s.host.Do(ctx, ev); err != nil {
		return nil, err
	}
	return s.getGPU(ctx, &GPUPath{strconv.Itoa(ev.GPU)})
}

func (s *poolAPI) getGPU(ctx context.Context, in *GPUPath) (*answer[apitype.GPU], error) {
	var out apitype.GPU
	var err error
	s.read(func(v view) {
		var n int
		if n, err = gpuNumber(v.Engine, in.GPU); err == nil {
			out = v.gpu(n, who(ctx))
		}
	})
	return answerOf(out, err)
}

// gpuNumber finds a GPU by its number or UUID.
func gpuNumber(e *engine.Engine, name string) (int, error) {
	if n, err := strconv.Atoi(name); err == nil && n >= 0 && n < len(e.GPUs()) && !e.GPUs()[n].Gone() {
		return n, nil
	}
	if g := e.Cluster().GPUByID(name); g != nil {
		return g.Number, nil
	}
	return 0, work.Errorf(work.CodeNotFound, "unknown GPU %q: give its number or UUID, as listed by gpupool gpus -o wide", name)
}

// addHealth adds the operator's and the driver's verdicts on a GPU, and its reported faults.
func (v view) addHealth(out *apitype.GPU, n int, c caller) {
	h := v.HealthOf(n)
	out.HealthBy, out.Mend = h.By, h.Mend
	if !c.seesAll() && h.Operator != nil && h.By == h.Operator.By {
		out.HealthBy = someOperator
	}
	if h.Health != gpu.HealthOK {
		out.HealthSince = optional(h.Since)
	}
	out.Operator, out.Driver = verdict(h.Operator), verdict(h.Driver)
	if out.Operator != nil && !c.seesAll() {
		out.Operator.By = someOperator
	}
	if f := v.FaultsOf(n); f.Count > 0 {
		out.Faults, out.LastFault = f.Count, v.fault(&f.Last, c.owns)
	}
}

// someOperator replaces an operator's name in responses to tenants.
const someOperator = "an operator"

func verdict(s *engine.Said) *apitype.Verdict {
	if s == nil {
		return nil
	}
	return &apitype.Verdict{Do: string(s.Do), Why: s.Why, By: s.By, At: s.At.Std()}
}

// fault converts a GPU fault. It names the affected task only if that is in scope.
func (v view) fault(f *engine.FaultSeen, owns func(tenant string) bool) *apitype.GPUFault {
	if f == nil {
		return nil
	}
	out := &apitype.GPUFault{At: f.At.Std(), GPU: f.GPU, Code: f.Code, What: f.What}
	if t := v.Task(f.Task); t != nil && owns(t.Spec.Tenant) {
		out.Task = uint64(f.Task)
	}
	return out
}
