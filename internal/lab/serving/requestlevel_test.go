package serving

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
)

func TestRequestLevelServesRequestsBehindFullBatch(t *testing.T) {
	model := profile(0)
	model.MaxBatch = 2
	traffic := &Traffic{Models: []Model{model}, Requests: slices.Repeat([]workload.LLMRequest{{Prompt: 10, Output: 10}}, 5)}
	objectives := Objectives{TTFT: 10 * time.Second, ITL: time.Second}
	for name, score := range map[string]Score{
		"between requests": BetweenRequests(traffic, 1, ClusterConfig{Switch: time.Second}, objectives),
		"dedicated":        Dedicated(traffic, objectives),
	} {
		if score.Failed != 0 || score.Attainment < 0.99 {
			t.Errorf("%s: %d requests failed and attainment is %g, want 0 and 1", name, score.Failed, score.Attainment)
		}
	}
}
