package sizing

import (
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
)

const (
	sleepersMiB   = 5 * cost.ResidueMiB // A chosen context leaves room for four sleepers and for an error of the estimate,
	usefulContext = 8 << 10             // unless that would make it shorter than this.
)

// Choose completes a recipe with the fewest GPUs, up to maxGPUs, on which the model is expected to fit, and the longest
// context that leaves other models room to sleep there. Of in.Options only WeightBits is used.
func (in Input) Choose(r engine.Recipe, deviceMiB int64, maxGPUs int) engine.Recipe {
	for bits := in.Options.WeightBits; deviceMiB > 0; r.GPUs *= 2 {
		in.Options = in.Kind.Options(in.Kind.Serve(r), nil)
		in.Options.AutoContext, in.Options.WeightBits = true, bits
		m := in.Estimate(deviceMiB)
		if !m.Fits(deviceMiB) && r.GPUs > 0 && 2*r.GPUs <= maxGPUs && in.Files.Heads%(2*r.GPUs) == 0 {
			continue
		}
		for in.Kind.CanSleep && !m.Fits(deviceMiB-sleepersMiB) && m.ContextTokens >= 2*usefulContext {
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
