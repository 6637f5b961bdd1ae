package workload

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// The expected means are those of the whole traces.
func TestClientsMatchTheirTraces(t *testing.T) {
	const requests = 50_000
	for kind, want := range map[TrafficKind][2]float64{Chat: {1155, 211}, Code: {2048, 28}, Documents: {12035, 343}} {
		all := kind.Draw(rand.New(rand.NewPCG(1, 2)), 1, requests*time.Second)
		var prompt, answer float64
		n := float64(len(all))
		for _, r := range all {
			prompt += float64(r.Prompt) / n
			answer += float64(r.Output) / n
		}
		if max(math.Abs(n/requests-1), math.Abs(prompt/want[0]-1), math.Abs(answer/want[1]-1)) > 0.08 {
			t.Errorf("%s: %.0f requests of %.0f and %.0f tokens, want about %d of %v", kind, n, prompt, answer, requests, want)
		}
	}
}
