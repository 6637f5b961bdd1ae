package podman

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// StartWith is Start with additional volumes. The server itself chose them, so they are exempt from the Options.Volumes
// allowlist.
func (r *Runner) StartWith(ctx context.Context, s runner.Spec, volumes []work.Volume) error {
	permissive := &Runner{Runner: r.Runner, opts: r.opts, instance: r.instance}
	for _, v := range volumes {
		permissive.opts.Volumes = append(slices.Clip(permissive.opts.Volumes), v.Source)
	}
	s.Volumes = slices.Concat(s.Volumes, volumes)
	return permissive.Start(ctx, s)
}
