package serving

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestOvernight: an endpoint leaves most of its GPUs to training at night, has them back in the morning, and
// keeps its objectives.
func TestOvernight(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	o := Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond}
	c := ClusterConfig{Switch: 1758 * time.Millisecond, HostMiB: 2 << 20}
	n, err := Overnight(OvernightTraffic(1, 60, 0.037), c, o)
	if err != nil {
		t.Fatal(err)
	}
	if n.Attainment < 0.95 || n.Failed > 0 {
		t.Errorf("SLO attainment = %.3f, %d requests failed", n.Attainment, n.Failed)
	}
	t.Logf("the endpoint held %d to %d GPUs, and training ran for %.0f GPU hours", n.MinHeld, n.MaxHeld, n.TrainingHours)
	if n.MinHeld > 3 || n.MaxHeld < 9 || n.TrainingHours < 80 {
		t.Error("want from at most 3 to at least 9 GPUs, and 80 GPU hours")
	}
}
