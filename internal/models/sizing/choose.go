package sizing

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// sleepHeadroomMiB is the GPU memory that the chosen context length leaves free: what four sleeping engines keep, plus
// a margin for estimation error.
const sleepHeadroomMiB = 5 * cost.ResidueMiB

// Choose completes a recipe with the fewest GPUs, up to maxGPUs, on which the model is expected to fit with a useful
// context, and the longest context that leaves other models room to sleep there. Of in.Options only WeightBits is used.
func (in Input) Choose(r engine.Recipe, deviceMiB int64, maxGPUs int) engine.Recipe {
	for bits := in.Options.WeightBits; deviceMiB > 0; r.GPUs *= 2 {
		o := in.Kind.Options(in.Kind.Serve(r), nil)
		o.AutoContext, o.WeightBits = o.ContextTokens == 0, cmp.Or(o.WeightBits, bits)
		in.Options, in.GPUs = o, r.GPUs
		m := in.Estimate(deviceMiB)
		if in.Kind.SharedContext {
			m.ContextTokens = min(m.ContextTokens, minUsefulContext)
		}
		if !m.Fits(deviceMiB) && r.GPUs > 0 && 2*max(r.GPUs, o.Devices) <= maxGPUs && in.Files.Heads%(2*r.GPUs) == 0 {
			continue
		}
		r.ContextMayNotFit = !m.Fits(deviceMiB)
		for in.Kind.CanSleep && !m.Fits(deviceMiB-sleepHeadroomMiB) && m.ContextTokens >= 2*minUsefulContext && o.KVTokens == 0 {
			in.Options.ContextTokens = m.ContextTokens / 2
			m = in.Estimate(deviceMiB)
		}
		if m.ContextTokens < in.Files.ContextTokens && in.Files.KV.Unknown == "" {
			r.ContextTokens = m.ContextTokens
		}
		break
	}
	return r
}
