package podman

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// StartWith is Start with more volumes. They are the server's own, so Options.Volumes need not allow them.
func (r *Runner) StartWith(ctx context.Context, s runner.Spec, volumes []work.Volume) error {
	trusting := &Runner{Runner: r.Runner, opts: r.opts, instance: r.instance}
	for _, v := range volumes {
		trusting.opts.Volumes = append(slices.Clip(trusting.opts.Volumes), v.Source)
	}
	s.Volumes = slices.Concat(s.Volumes, volumes)
	return trusting.Start(ctx, s)
}
