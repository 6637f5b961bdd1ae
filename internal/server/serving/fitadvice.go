package serving

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// This file says what would make a model fit. A remedy is named only if the estimate fits with it.

// longestContext is the most tokens that a model supports and a device holds, or 0 if it holds none worth having.
func longestContext(in sizing.Input, dev device) int {
	const step = 256
	fits := func(tokens int) bool {
		in.Options.ContextTokens, in.Options.AutoContext = tokens, false
		if in.Kind.SharedContext {
			in.Options.KVTokens = tokens
		}
		m := in.Estimate(dev.sliceMiB)
		return m.Fits(dev.sliceMiB) && (in.Options.KVMiB == 0 || m.RequiredKVMiB() <= in.Options.KVMiB)
	}
	full := in.Files.ContextTokens
	if fits(full) {
		return full
	}
	return step * sort.Search(full/step, func(i int) bool { return !fits((i + 1) * step) })
}

// contextWithFP8 is longestContext with --fp8, or 0 if that does not apply.
func (rm *resolvedModel) contextWithFP8(dev device) int {
	if _, err := rm.kind.WithFP8(rm.Command); err != nil || rm.files.Quantized {
		return 0
	}
	in := rm.sizing()
	in.Options.WeightBits = 8
	return longestContext(in, dev)
}

// adviseOnFit lists the ways to run a model that is too large for a device.
func (rm *resolvedModel) adviseOnFit(dev device) string {
	var ways []string
	longest := longestContext(rm.sizing(), dev)
	if longest > 0 && rm.kind.ContextOption != "" {
		ways = append(ways, fmt.Sprintf("shorten its context to at most %d tokens (%s)", longest, rm.kind.ContextOption))
	}
	if tokens := rm.contextWithFP8(dev); tokens > longest {
		ways = append(ways, fmt.Sprintf("give --fp8, with which up to %d tokens of context fit", tokens))
	}
	if rm.hostGPUs == 0 || rm.hostGPUs >= 2*max(rm.Memory.Devices, 1) {
		ways = append(ways, "split it over more GPUs ("+cmp.Or(rm.kind.TensorParallelOption, "--gpus")+")")
	}
	quantised := "use a quantised version"
	if roomMiB := cost.Usable(dev.sliceMiB) - cost.AsleepOverheadMiB - 2*cost.WorkspaceMiB; longest == 0 && roomMiB > 0 {
		quantised += " of up to about " + gib(roomMiB*int64(max(rm.Memory.Devices, 1))) + ", or a GGUF, which can run partly on the CPU"
	}
	return strings.Join(append(ways, quantised), "; or ")
}

// adviseOnContext lists the ways to a longer context than gpupool chose.
func (rm *resolvedModel) adviseOnContext(dev device) string {
	var flags []string
	longest := longestContext(rm.sizing(), dev)
	if rm.contextWithFP8(dev) > rm.options.ContextTokens {
		flags = append(flags, "--fp8 (quantised weights)")
	}
	if rm.hostGPUs != 1 || dev.sliceMiB < dev.totalMiB {
		flags = append(flags, "--gpus")
	}
	if longest > rm.options.ContextTokens && !rm.options.AutoContext {
		flags = append(flags, fmt.Sprintf("up to --context-length %d, which may leave no room for sleeping models", longest))
	}
	if flags == nil {
		return "use a smaller quantisation"
	}
	return "run gpupool models set with " + strings.Join(flags, ", or with ")
}

// checkRaisedContext refuses a --context-length that is not expected to work, so that the running engine stays. The
// engine's own flag is refused only if it certainly cannot.
func (rm *resolvedModel) checkRaisedContext() error {
	asked, full, dev := rm.kind.FixedContext(rm.options), rm.files.ContextTokens, rm.largestDevice
	if !rm.kind.RaisedContext(rm.Env, rm.options) || full == 0 {
		return nil
	}
	longest := full
	if dev.sliceMiB > 0 && rm.files.KV.Unknown == "" && !rm.hasNoGPU() {
		longest = cmp.Or(longestContext(rm.sizing(), dev), full) // If none fits, the weights are the matter.
	}
	switch {
	case asked <= longest:
		return nil
	case longest == full:
		return work.Invalidf("model %s supports at most %d tokens of context, got %d: give --context-length %d", rm.Name, full, asked, full)
	}
	advice := fmt.Sprintf("the largest that fits is --context-length %d", longest)
	if tokens := rm.contextWithFP8(dev); tokens > longest {
		advice += fmt.Sprintf(", or %d with --fp8", tokens)
	}
	return work.Errorf(work.CodeImpossible, "model %s: a context of %d tokens does not fit %s: %s", rm.Name, asked, dev, advice)
}

// describeTogether says so if a model and all those in fit.Beside can be awake at once.
func describeTogether(fit *apitype.ModelFit, dev device, all []*resolvedModel) string {
	var totalMiB int64
	for _, other := range all {
		totalMiB += dev.size(other.Memory).AwakeMiB
	}
	if len(fit.Beside) < 2 || len(fit.NotBeside) > 0 || totalMiB > cost.Usable(dev.sliceMiB) {
		return ""
	}
	return fmt.Sprintf(" All %d models can be awake together.", 1+len(fit.Beside))
}

// describeRestarts names the models in fit.Beside whose running engines have taken that room for their KV caches.
func describeRestarts(fit *apitype.ModelFit, all []*resolvedModel, ledgers []apitype.ModelGPU) string {
	const maxNamed = 3
	var sentences []string
	for _, other := range all {
		isInTheWay := func(l apitype.ModelGPU) bool {
			return slices.ContainsFunc(l.Engines, func(e apitype.ModelEngine) bool {
				return e.Model == other.Name && l.CapacityMiB > 0 && max(e.AwakeMiB, e.GPUMiB)+fit.AwakeMiB > l.CapacityMiB
			})
		}
		if len(sentences) == maxNamed || !slices.Contains(fit.Beside, other.Name) || !slices.ContainsFunc(ledgers, isInTheWay) {
			continue
		}
		when := "that happens when this model needs the memory"
		if other.Memory.CanSleep && !other.StaysAwake() {
			when = "until then they swap, and gpupool models restart " + other.Name + " does it now"
		}
		sentences = append(sentences, fmt.Sprintf(" For both to be awake on one GPU, %s must restart once with a smaller KV cache: %s.", other.Name, when))
	}
	return strings.Join(sentences, "")
}
