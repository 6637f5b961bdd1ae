package sizing

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// sleepHeadroomMiB is the GPU memory that the chosen context length leaves free: what four sleeping engines keep, plus
// a margin for estimation error.
const sleepHeadroomMiB = 5 * cost.AsleepOverheadMiB

// Choose sets the GPU count and the context length of a recipe, from which an engine's command is generated. It takes
// the fewest GPUs, up to maxGPUs, on which the model is expected to fit with a useful context. It then takes the
// longest context that leaves sleepHeadroomMiB free for other models. Of in.Options only WeightBits is used.
func (in Input) Choose(r engine.Recipe, deviceMiB int64, maxGPUs int) engine.Recipe {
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
		if in.Kind.SharedContext { // llama.cpp's requests share one context, and only a short one has to fit.
			m.ContextTokens = min(m.ContextTokens, minUsefulContext)
		}

		// Tensor parallelism must divide the attention heads evenly.
		canDouble := r.GPUs > 0 && 2*max(r.GPUs, o.Devices) <= maxGPUs && in.Files.Heads%(2*r.GPUs) == 0
		if !m.Fits(deviceMiB) && canDouble {
			continue
		}

		r.ContextMayNotFit = !m.Fits(deviceMiB)
		// Halve the context until sleeping engines have room, unless the command fixes the size of the KV cache.
		for in.Kind.MustFitGPU && !m.Fits(deviceMiB-sleepHeadroomMiB) && m.ContextTokens >= 2*minUsefulContext && o.KVTokens == 0 {
			in.Options.ContextTokens = m.ContextTokens / 2
			m = in.Estimate(deviceMiB)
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
