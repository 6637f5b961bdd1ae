package serving

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/models/cost"
)

// Warnings reports the pools that lack the memory to keep their models asleep, so that swaps become cold starts.
func (s *Serving) Warnings() (warnings []string) {
	all, _ := s.describeAll(s.all())
	var pools []string
	for _, d := range all {
		if !slices.Contains(pools, d.Class.Pool) {
			pools = append(pools, d.Class.Pool)
			warnings = append(warnings, s.coldStarts(d.Class.Pool, all)...)
		}
	}
	return warnings
}

// coldStarts explains why a pool's models cannot all keep their engines, even with all its GPUs.
func (s *Serving) coldStarts(pool string, all []*described) (warnings []string) {
	milli, _, haveMiB := s.Loop.Capacity(pool)
	gpus := int64(milli / 1000)
	var hostMiB, engines, leastFreeMiB int64
	var awakeGPUs float64
	var tightest *described
	counted := map[string]bool{} // A family needs only one engine.
	for _, d := range all {
		if d.Class.Pool != pool || !d.Memory.Sleeps || d.Memory.BaseMiB() == 0 || d.largest.sliceMiB == 0 || counted[cmp.Or(d.Family, d.Name)] {
			continue
		}
		counted[cmp.Or(d.Family, d.Name)] = true
		size := d.largest.size(d.Memory)
		width := int64(max(d.Memory.Devices, 1))
		usable := cost.Usable(d.largest.totalMiB)
		hostMiB += size.HostMiB
		engines += width
		awakeGPUs += float64(width*size.AwakeMiB) / float64(usable)
		if free := usable - size.AwakeMiB; tightest == nil || free < leastFreeMiB {
			tightest, leastFreeMiB = d, free
		}
	}
	if gpus == 0 || awakeGPUs <= float64(gpus) { // No model has to sleep.
		return nil
	}
	haveMiB = cmp.Or(s.HostMiB, haveMiB)
	if haveMiB > 0 && hostMiB > haveMiB {
		warnings = append(warnings, fmt.Sprintf("some switches will be cold starts: the models of pool %s need %s of host memory to sleep, and it has %s. Add host memory or GPUs, or use quantised weights (--fp8)",
			pool, gib(hostMiB), gib(haveMiB)))
	}
	if sleepers := (engines - 1) / gpus; sleepers*cost.ResidueMiB > leastFreeMiB {
		warnings = append(warnings, fmt.Sprintf("some switches will be cold starts: model %s leaves %s of its GPU, and the models that sleep there keep %d × %s. Shorten its context (%s), use quantised weights (--fp8) or add GPUs",
			tightest.Name, gib(leastFreeMiB), sleepers, gib(cost.ResidueMiB), tightest.kind.ContextOption))
	}
	return warnings
}
