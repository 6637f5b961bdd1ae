package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
)

const (
	reloadBase    = 200 * time.Millisecond // for the calls around a reload; an assumption
	expertsPerGiB = 700 * time.Millisecond // Experts are reloaded one by one (vLLM pull request 48382).
)

// readWeights queues a read on the engine's host, whose one disk serves starts and reloads in turn. It returns the time
// until that read ends.
func (cl *cluster) readWeights(e *simEngine) time.Duration {
	perGiB := cmp.Or(cl.costs.ReloadPerGiB, cost.ReloadPerGiB)
	if e.Started() && e.spec.Decode.perRequest == expertsPerRequest {
		perGiB = max(perGiB, expertsPerGiB)
	}
	end := max(cl.now, cl.diskFreeAt[e.worker.Host]).Add(e.spec.Memory.ReadTime(perGiB))
	cl.diskFreeAt[e.worker.Host] = end
	return end.Sub(cl.now)
}

// WithoutDisk is Gpupool with engines that need a copy of their weights to sleep.
func WithoutDisk(t *Traffic, gpus int, c ClusterConfig, o Objectives) Score {
	t = new(*t)
	t.Models = slices.Clone(t.Models)
	for i := range t.Models {
		t.Models[i].Memory.CanRestOnDisk = false
	}
	return Gpupool(t, gpus, c, o)
}
