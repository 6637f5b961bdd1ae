package serving

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// A server whose engines have passed the check of their pause does not wait for answers to end before it swaps.
func TestPredictionPausesAsTheServerDoes(t *testing.T) {
	waitP90 := func(pauses bool) float64 {
		const models = 6
		traffic := Poisson(1, models, 0.5/models, 20*time.Second)
		gpu := apitype.ModelGPU{Host: "a", CapacityMiB: 80_000, HostCapacityMiB: 200_000}
		for i := range models {
			name := fmt.Sprint("copy-", i)
			traffic.Models[i] = MeasuredModel(name, Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond}, 50*time.Millisecond, 512, 15*time.Millisecond)
			gpu.Engines = append(gpu.Engines, apitype.ModelEngine{
				Model: name, State: "asleep", AwakeMiB: 30_000, AsleepMiB: 700, WeightsMiB: 3300, HostMiB: 6000, SleepS: 0.1, WakeS: 0.2, Pauses: pauses,
			})
		}
		score, err := Predict(traffic, []apitype.ModelGPU{gpu})
		if err != nil {
			t.Fatal(err)
		}
		return score.ClientSLO.TTFT.P90
	}
	if pausing, waiting := waitP90(true), waitP90(false); pausing > waiting/2 {
		t.Errorf("the p90 wait for a first token is %.2f s with pauses, and %.2f s without", pausing, waiting)
	}
}
