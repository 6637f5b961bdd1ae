package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/rollout"
)

// rolloutRoutes registers the rollout API. A rollout switches pools or tenants between static and dynamic allocation,
// one in each step. A step compares a trial period in the new mode with a baseline period in the old one.
func (s *poolAPI) rolloutRoutes(g group) {
	register(g, op{
		id:      "start-rollout",
		route:   "POST /v1/rollout",
		summary: "Change the mode of pools or tenants in stages, with automatic rollback",
	}, s.startRollout)
	register(g, op{
		id:      "get-rollout",
		route:   "GET /v1/rollout",
		summary: "Show the running rollout, else the last one",
	}, s.getRollout)
	register(g, op{
		id:      "stop-rollout",
		route:   "DELETE /v1/rollout",
		summary: "Stop the rollout, and roll back or keep its changes",
	}, s.stopRollout)
}

func (s *poolAPI) startRollout(ctx context.Context, in *struct{ Body apitype.RolloutSpec }) (*response[apitype.Rollout], error) {
	spec := in.Body
	start := rollout.Start{
		Pools:           spec.Pools,
		Tenants:         spec.Tenants,
		Mode:            work.PoolMode(spec.Mode),
		MaxWaitRatio:    spec.MaxWaitRatio,
		MaxMoreFailures: spec.MaxMoreFailures,
		By:              callerFrom(ctx).String(),
	}
	if spec.Step != "" {
		var err error
		if start.Period, err = work.ParseDuration(spec.Step); err != nil || start.Period <= 0 {
			return nil, work.Invalidf("invalid step %q: expected a duration such as 1h", spec.Step)
		}
	}
	if _, err := s.Loop.Apply(ctx, start); err != nil {
		return nil, err
	}
	return s.getRollout(ctx, nil)
}

func (s *poolAPI) stopRollout(ctx context.Context, in *struct {
	Keep bool `query:"keep" doc:"Keep the modes that it has set"`
}) (*response[apitype.Rollout], error) {
	if _, err := s.Loop.Apply(ctx, rollout.Stop{Keep: in.Keep, By: callerFrom(ctx).String()}); err != nil {
		return nil, err
	}
	return s.getRollout(ctx, nil)
}

func (s *poolAPI) getRollout(context.Context, *struct{}) (*response[apitype.Rollout], error) {
	r := s.Loop.Rollout()
	if r == nil {
		return nil, work.NotFoundf("there has been no rollout: start one with gpupool rollout start")
	}
	out := apitype.Rollout{
		By:              r.By,
		Begun:           r.Begun.Std(),
		Mode:            string(r.Mode),
		State:           string(r.Outcome),
		Why:             r.Reason,
		Until:           query.OptionalTime(r.Until),
		Ended:           query.OptionalTime(r.Ended),
		Step:            work.FormatDuration(r.Period), // the length of each step
		MaxWaitRatio:    r.MaxWaitRatio,
		MaxMoreFailures: r.MaxMoreFailures,
		Summary:         r.Summary(work.TimeOf(s.now())),
	}
	switch {
	case r.Running() && r.Current < 0: // No step has begun, and the old modes are still being measured.
		out.State = "baseline"
	case r.Running():
		out.State = "trial"
	}
	for i, step := range r.Steps {
		out.Steps = append(out.Steps, apitype.RolloutStep{
			Pool:     step.Pool,
			Tenant:   step.Tenant,
			State:    r.StepState(i),
			Baseline: sampleToAPI(step.Baseline),
			Trial:    sampleToAPI(step.Trial),
		})
	}
	return respond(out, nil)
}

func sampleToAPI(s rollout.Sample) apitype.Measured {
	return apitype.Measured{Waits: s.WaitCount, WaitMeanS: s.MeanWait().Seconds(), Ended: s.Ended, Failed: s.Failed}
}
