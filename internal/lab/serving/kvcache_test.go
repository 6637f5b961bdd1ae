package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
)

func TestPrefixCache(t *testing.T) {
	for _, x := range []struct {
		name                  string
		gpuTokens, hostTokens int
		cached                int
		loads                 bool
	}{
		{"both histories fit", 2000, 0, 1000, false},
		{"the older prefix is truncated", 1400, 0, 400, false},
		{"the older prefix is evicted", 1000, 0, 0, false},
		{"offloaded to host memory", 0, 2000, 1000, true},
	} {
		c := kvCache{memory: cost.Model{KVBytesPerToken: 1 << 20}, hostTokens: x.hostTokens}
		for session := range uint64(2) {
			c.release(&request{LLMRequest: &workload.LLMRequest{Session: session + 1, Prompt: 900}, generated: 100, prefilled: true})
		}
		c.gpu.trim(x.gpuTokens)
		a := &request{LLMRequest: &workload.LLMRequest{Session: 1}}
		if took := c.acquire(a, 1500); a.cached != x.cached || took > 0 != x.loads {
			t.Errorf("%s: found %d tokens in %s, want %d", x.name, a.cached, took, x.cached)
		}
	}
}
