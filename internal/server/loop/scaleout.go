package loop

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
)

// ScaleOut requests more GPUs from an external autoscaler, given the number of queued tasks and the GPUs that they
// need. New GPUs join through the site's inventory. Errors are only logged.
type ScaleOut interface {
	Ask(ctx context.Context, pool string, waiting int, gpus float64) error
}

// scaleOut calls the hook in the background. Each pool has at most one call in flight.
func (h *Host) scaleOut(ctx context.Context, f engine.AskedForMore) {
	log := h.cfg.Log.With("pool", f.Pool, "waiting", f.Waiting, "gpus", f.GPUs)
	if h.cfg.ScaleOut == nil {
		return
	}
	if _, busy := h.scaling.LoadOrStore(f.Pool, true); busy {
		log.Warn("the scale-out hook is still running; skipping this call")
		return
	}
	h.background.Go(func() {
		err := h.cfg.ScaleOut.Ask(ctx, f.Pool, f.Waiting, f.GPUs)
		h.scaling.Delete(f.Pool)
		if err != nil {
			log.Error("the scale-out hook failed", "err", err)
			return
		}
		log.Info("asked for more GPUs")
	})
}
