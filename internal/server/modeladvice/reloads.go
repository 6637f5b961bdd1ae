package modeladvice

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// WhyNoRoomFor says why a loader's buffers exceed the memory that is booked for the model, or returns "".
func WhyNoRoomFor(rm *resolve.Model, loader engine.FastLoader, size cost.Footprint) string {
	needMiB, kvMiB := loader.GPUMiB(rm.Files.Info), cmp.Or(size.KVMiB, rm.Scheduling.Memory.UserKVMiB)
	if kvMiB == 0 && size.AwakeMiB > 0 { // Only its total is known.
		kvMiB = max(size.AwakeMiB-rm.Scheduling.Memory.WeightsMiB-cost.AsleepOverheadMiB, 1)
	}
	if kvMiB == 0 || needMiB <= kvMiB {
		return ""
	}
	return fmt.Sprintf("%s needs about %s of GPU memory in the place of the KV cache, which has only %s", loader.Name, cost.GiB(needMiB), cost.GiB(kvMiB))
}

// reloadWarnings advises on the models whose next request would be late, or nearly so, and would spend most of its wait
// on a reload. It names only the slowest.
func reloadWarnings(all []*resolve.Model, ledgers []apitype.ModelGPU) []string {
	soonest := map[string]apitype.ModelEngine{}
	for _, ledger := range ledgers {
		for _, e := range ledger.Engines {
			if e.OnDisk { // It has no SwitchS while it wakes.
				e.SwitchS = max(e.SwitchS, e.ReloadS)
			}
			if other, found := soonest[e.Model]; !found || e.SwitchS < other.SwitchS {
				soonest[e.Model] = e
			}
		}
	}
	var slowest *resolve.Model
	late := 0
	for _, rm := range all {
		if e := soonest[rm.Name]; e.OnDisk && e.SwitchS > 0.9*rm.TTFTLimit.Seconds() && e.ReloadS > e.SwitchS/2 {
			late++
			if slowest == nil || e.ReloadS > soonest[slowest.Name].ReloadS {
				slowest = rm
			}
		}
	}
	if slowest == nil {
		return nil
	}
	return []string{fmt.Sprintf("reloads from disk make requests late for %d of the models: %s takes %.1f s, and its TTFT limit is %s. Try %s",
		late, slowest.Name, soonest[slowest.Name].ReloadS, slowest.TTFTLimit, fasterReloads(slowest))}
}

// fasterReloads lists the remedies for slow reloads that a model does not use yet.
func fasterReloads(rm *resolve.Model) string {
	var remedies []string
	if rm.Options.FastLoader.Name == "" && rm.Options.Devices == 1 {
		remedies = append(remedies, "vLLM's --load-format "+engine.InstantTensor+" (gpupool doctor --run times it)")
	}
	if rm.Options.WeightBits == 0 && !rm.Files.Quantized {
		remedies = append(remedies, "--fp8, with which more models fit in host memory")
	}
	return strings.Join(append(remedies, "more host memory"), ", or ")
}
