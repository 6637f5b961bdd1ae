package resolve

import (
	"cmp"
	"fmt"
	"sort"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// This file says what would make a model fit. A remedy is named only if the estimate fits with it.

// longestContext is the most tokens that a model supports and a device holds, or 0 if it holds none worth having.
func longestContext(in sizing.Input, dev Device) int {
	const step = 256
	fits := func(tokens int) bool {
		in.Options.ContextTokens, in.Options.AutoContext = tokens, false
		if in.Kind.SharedContext {
			in.Options.KVTokens = tokens
		}
		m := in.Estimate(dev.SliceMiB)
		return m.Fits(dev.SliceMiB) && (in.Options.KVMiB == 0 || m.RequiredKVMiB() <= in.Options.KVMiB)
	}
	full := in.Files.ContextTokens
	if fits(full) {
		return full
	}
	return step * sort.Search(full/step, func(i int) bool { return !fits((i + 1) * step) })
}

// contextWithFP8 is longestContext with --fp8, or 0 if that does not apply.
func (rm *Model) contextWithFP8(dev Device) int {
	if _, err := rm.EngineKind.WithFP8(rm.Launching.Command); err != nil || rm.Files.Quantized {
		return 0
	}
	in := rm.Sizing()
	in.Options.WeightBits = 8
	return longestContext(in, dev)
}

// adviseOnFit lists the ways to run a model that is too large for a device.
func (rm *Model) adviseOnFit(dev Device) string {
	var ways []string
	longest := longestContext(rm.Sizing(), dev)
	if longest > 0 && rm.EngineKind.ContextOption != "" {
		ways = append(ways, fmt.Sprintf("shorten its context to at most %d tokens (%s)", longest, rm.EngineKind.ContextOption))
	}
	if tokens := rm.contextWithFP8(dev); tokens > longest {
		ways = append(ways, fmt.Sprintf("give --fp8, with which up to %d tokens of context fit", tokens))
	}
	if rm.HostGPUs == 0 || rm.HostGPUs >= 2*max(rm.Scheduling.Memory.Devices, 1) {
		ways = append(ways, "split it over more GPUs ("+cmp.Or(rm.EngineKind.TensorParallelOption, "--gpus")+")")
	}
	quantised := "use a quantised version"
	if roomMiB := cost.Usable(dev.SliceMiB) - cost.AsleepOverheadMiB - 2*cost.WorkspaceMiB; longest == 0 && roomMiB > 0 {
		quantised += " of up to about " + cost.GiB(roomMiB*int64(max(rm.Scheduling.Memory.Devices, 1))) + ", or a GGUF, which can run partly on the CPU"
	}
	return strings.Join(append(ways, quantised), "; or ")
}

// AdviseOnContext lists the ways to a longer context than gpupool chose.
func (rm *Model) AdviseOnContext(dev Device) string {
	var flags []string
	longest := longestContext(rm.Sizing(), dev)
	if rm.contextWithFP8(dev) > rm.Options.ContextTokens {
		flags = append(flags, "--fp8 (quantised weights)")
	}
	if rm.HostGPUs != 1 || dev.SliceMiB < dev.TotalMiB {
		flags = append(flags, "--gpus")
	}
	if longest > rm.Options.ContextTokens && !rm.Options.AutoContext {
		flags = append(flags, fmt.Sprintf("up to --context-length %d, which may leave no room for sleeping models", longest))
	}
	if flags == nil {
		return "use a smaller quantisation"
	}
	return "run gpupool models set with " + strings.Join(flags, ", or with ")
}
