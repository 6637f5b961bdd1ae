package sizing

import (
	"cmp"
	"sort"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
)

const (
	// contextStep is the unit, in tokens, of a context that gpupool has shortened.
	contextStep = 1 << 10
	// A context beyond longContext tokens must leave room for cost.SeveralSleepers.
	longContext = 32 << 10
)

// Choose sets the GPU count and the context length of a recipe, from which an engine's command is generated. It takes
// the fewest GPUs, up to maxGPUs, on which the model is expected to fit with a useful context. It then takes the
// longest context that leaves room for sleeping engines. Of in.Options only WeightBits is used.
func (in Input) Choose(r engine.Recipe, deviceMiB int64, maxGPUs int) engine.Recipe {
	if in.Kind.SplitsLayers { // Its command is the same on any GPUs; see Spread.
		return r
	}
	bits := in.Options.WeightBits
	// Double the GPUs until the model fits or cannot be split further. The last iteration also chooses the context, and
	// ends the loop. If the GPUs' size is unknown (0), r stays as it is. in and r are copies, so the caller's values do
	// not change.
	for ; deviceMiB > 0; r.GPUs *= 2 {
		// Estimate the memory for the command that the recipe would generate.
		o := in.Kind.Options(in.Kind.ServeCommand(r), nil)
		o.AutoContext = o.ContextTokens == 0
		o.WeightBits = cmp.Or(o.WeightBits, bits)
		in.Options, in.GPUs = o, r.GPUs
		m := in.Estimate(deviceMiB)

		// Tensor parallelism must divide the attention heads evenly.
		canDouble := r.GPUs > 0 && 2*max(r.GPUs, o.Devices) <= maxGPUs && in.Files.Heads%(2*r.GPUs) == 0
		if !m.Fits(deviceMiB) && canDouble {
			continue
		}

		r.ContextMayNotFit = !m.Fits(deviceMiB)
		if in.Kind.MustFitGPU && o.AutoContext && o.KVTokens == 0 { // The command fixes neither the context nor its cache.
			besideOne := min(in.LongestContext(deviceMiB, m.AsleepMiB()), longContext)
			besideSeveral := in.LongestContext(deviceMiB, cost.SeveralSleepers*m.AsleepMiB())
			// Where no useful context leaves room for a sleeper, nothing is gained by a short one.
			m.ContextTokens = cmp.Or(max(besideOne, besideSeveral), in.LongestContext(deviceMiB, 0), m.ContextTokens)
		}

		// Set the context only if it was shortened, and the estimate is reliable. KV.Unknown names any feature of the
		// model's KV cache that the estimate does not cover.
		if m.ContextTokens < in.Files.ContextTokens && in.Files.KV.Unknown == "" {
			r.ContextTokens = m.ContextTokens
		}
		break
	}
	return r
}

// LongestContext returns the longest useful context that leaves spareMiB of each GPU free, or 0 if there is none.
func (in Input) LongestContext(deviceMiB, spareMiB int64) int {
	fits := func(tokens int) bool {
		in.Options.ContextTokens, in.Options.AutoContext = tokens, false
		m := in.Estimate(deviceMiB)
		if m.UserKVMiB > 0 {
			return m.RequiredKVMiB() <= m.UserKVMiB
		}
		return m.Fits(deviceMiB) && m.BaseMiB()+m.RequiredKVMiB()+spareMiB <= cost.Usable(deviceMiB)
	}
	full := in.Files.ContextTokens
	if fits(full) {
		return full
	}
	tokens := contextStep * sort.Search(full/contextStep, func(i int) bool { return !fits((i + 1) * contextStep) })
	if tokens < minUsefulContext {
		return 0
	}
	return tokens
}
