package loop

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
)

// ScaleOut requests more GPUs from an external autoscaler, given the number of queued tasks and the GPUs that they
// need. New GPUs join when a later inventory reports them. Errors are only logged.
type ScaleOut interface {
	Request(ctx context.Context, pool string, waiting int, gpus float64) error
}

// scaleOut calls the hook in the background. Each pool has at most one call in flight.
func (l *Loop) scaleOut(ctx context.Context, f engine.ScaleOutRequested) {
	log := l.cfg.Log.With("pool", f.Pool, "waiting", f.Waiting, "gpus", f.GPUs)
	if l.cfg.ScaleOut == nil {
		return
	}
	if _, busy := l.scaling.LoadOrStore(f.Pool, true); busy {
		log.Warn("the scale-out hook is still running; skipping this call")
		return
	}
	l.background.Go(func() {
		err := l.cfg.ScaleOut.Request(ctx, f.Pool, f.Waiting, f.GPUs)
		l.scaling.Delete(f.Pool)
		if err != nil {
			log.Error("the scale-out hook failed", "err", err)
			return
		}
		log.Info("asked for more GPUs")
	})
}
