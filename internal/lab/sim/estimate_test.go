package sim

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Only predictions made at submission count towards coverage.
func TestCoverage(t *testing.T) {
	s := setup(t, "4xH100-80GB", task(0, 100, 1, 0), task(1, 200, 1, 0))
	if o := run(t, s, work.Dynamic); o.Predicted != 0 || o.WithinP90 != 0 {
		t.Errorf("without estimates: %d of %d were within p90, want 0 of 0", o.WithinP90, o.Predicted)
	}
	s.ExactEstimates = true
	if o := run(t, s, work.Dynamic); o.Predicted != 2 || o.WithinP90 != 2 {
		t.Errorf("exact estimates: %d of %d were within, want 2 of 2", o.WithinP90, o.Predicted)
	}
}

func TestGPUSeconds(t *testing.T) {
	x := &workload.Trace{Name: "t", Tasks: []workload.Task{task(0, 10, 2, 0), task(5, 100, 0, 250), task(7, 1, 20, 0), {Priority: "low", Duration: time.Second}}}
	h := hosts(t, "2x8xH100-80GB")
	models, _ := modelsOf(h)
	x.Tasks[3].GPUMemoryMiB = models[0].MemoryMiB / 2
	near(t, "GPU seconds", GPUSeconds(x, h), 20+25+20+0.5)
}
