package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Assumptions are the simulator's times for one model on one GPU, for comparison with a real engine.
type Assumptions struct{ model Model }

// AssumptionsOn returns the times of the model on a kind of GPU.
func (d Definition) AssumptionsOn(g GPU) Assumptions { return Assumptions{d.SizeFor(g, 1)} }

// Step is the time of one token for a batch of requests, beside some other busy engines on the GPU.
func (a Assumptions) Step(requests, tokensEach, neighbours int) time.Duration {
	return time.Duration(float64(a.model.Decode.duration(requests*tokensEach, requests)) * slowdown(neighbours))
}

// Prefill is the time to the first token of a prompt that fits one chunk, on an idle engine.
func (a Assumptions) Prefill(tokens int) time.Duration {
	return max(a.model.Prefill.duration(tokens, 1), a.Step(1, 0, 0)) + work.Seconds(a.model.attention*float64(tokens*tokens))
}

// HostCacheLoad is the time to the first token of a prompt that the cache in host memory has.
func (a Assumptions) HostCacheLoad(tokens int) time.Duration {
	return a.Step(1, tokens, 0) + work.Seconds(float64(int64(tokens)*a.model.Memory.KVBytesPerToken)/hostKVRate)
}

// Stop is the time that an engine takes to exit.
func (Assumptions) Stop() time.Duration { return stopTime }
