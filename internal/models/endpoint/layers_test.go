package endpoint

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhyOnCPU(t *testing.T) {
	m, e := testModel("m"), New(Options{})
	m.Scheduling.Memory = cost.Model{SplitsLayers: true, FitMarginMiB: 1024, WeightsMiB: 18000, ResidentMiB: 17500, UserKVMiB: 2000}
	e.models = map[string]*resolve.Model{"m": &m}
	l := &workerLink{e: e, Task: Task{GPUs: []sizing.GPU{{TotalMiB: 24000, FreeMiB: 22000, OtherPrograms: "ann runs ffmpeg"}}}}
	for _, c := range []struct {
		held, left int64
		layers     engine.Layers
		want       string
		tooSmall   int64
	}{
		{20500, 1500, engine.Layers{}, "", 0},
		{19000, 1100, engine.Layers{}, "ann runs ffmpeg", 22000},
		{20900, 1100, engine.Layers{OnGPU: 35, Total: 37}, "2 of 37 layers on the CPU", 22000},
		{cost.NoGPUMiB, 22000, engine.Layers{}, "CUDA failed", 0},
	} {
		s := awake()
		s.GPUMiB, s.LeftMiB, s.Layers = c.held, c.left, c.layers
		unittest.Contains(t, "reason", l.whyOnCPU(&m, s), c.want)
		unittest.Equal(t, "on the CPU", l.engineEvent(s).PartlyOnCPU, c.want != "")
		unittest.Equal(t, "too small", l.provedTooSmallMiB(l.engineEvent(s), false), c.tooSmall)
	}
}
