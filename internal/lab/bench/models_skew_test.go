package bench

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestHotModels: with GPUs to spare, a few models that get most requests are served well. In seed 2 one outgrows its
// KV cache while every worker is full of sleepers. In seed 4 the neighbours of one stall its streams.
func TestHotModels(t *testing.T) {
	hosttest.Long(t)
	const models = 100
	for _, seed := range []uint64{2, 4} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			asked, err := new(ModelsOptions).marketplaceLog(models, oneServerLength, seed)
			if err != nil {
				t.Fatal(err)
			}
			aim := serving.Objectives{TTFT: modelsObjectives.TTFT, ITL: modelsObjectives.ITL, WarmUp: oneServerWarmUp}
			s := serving.Gpupool(serving.FromLog(asked, seed).WithOneServerMix(seed), models, serving.ClusterConfig{HostMiB: 3 << 20}, aim)
			if s.Failed > 0 || s.ClientSLO.Good < serving.GoodputGoal {
				t.Errorf("%d requests failed, and %.1f %% are good", s.Failed, 100*s.ClientSLO.Good)
			}
		})
	}
}
