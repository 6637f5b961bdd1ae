package bench

import (
	"math"
	"testing"

	"github.com/gpupool/gpupool/internal/lab/serving"
)

func TestAlwaysActiveAveragesMedianTTFT(t *testing.T) {
	const draws = 40
	var want float64
	for seed := range uint64(draws) {
		want += serving.Dedicated(serving.Steady(seed, 1, 2*modelsHour), modelsObjectives).TTFTP50 / draws
	}
	var o ModelsOptions
	if got := o.alwaysActive(1).Baselines[keyDedicated].TTFTP50; math.Abs(got-want) > 1e-9 {
		t.Errorf("median TTFT is %g s, want the mean over all draws, %g s", got, want)
	}
}
