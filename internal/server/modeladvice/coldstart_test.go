package modeladvice

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMeasuredSleepReplacesTheEstimate(t *testing.T) {
	var slept, cold resolve.Model
	slept.Name, cold.Name = "slept", "cold"
	ledgers := []apitype.ModelGPU{{Engines: []apitype.ModelEngine{{Model: "slept", AsleepMiB: 600}}}}
	unittest.Equal(t, "measured", asleepMiB(ledgers, &slept), 600)
	unittest.Equal(t, "mean", asleepMiB(ledgers, &slept, &cold), (600+cost.AsleepOverheadMiB)/2)
}
