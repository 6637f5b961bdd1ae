package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Before maintenance, a GPU is shown as free exactly if a job that names its kind and no time would start on it.
func TestViewOfGPUsAgreesWithAPlainJob(t *testing.T) {
	for i, limits := range [][]work.TimeLimit{
		nil,
		{{MaxRun: 168 * time.Hour}},
		{{MaxRun: 168 * time.Hour, DefaultRun: 4 * time.Hour}},
		{{Kind: "H100", MaxRun: 8 * time.Hour}, {MaxRun: 168 * time.Hour}},
		{{Kind: "T4", DefaultRun: 2 * time.Hour}, {MaxRun: 168 * time.Hour, DefaultRun: 48 * time.Hour}},
	} {
		for _, ahead := range []time.Duration{time.Hour, 3 * time.Hour, 12 * time.Hour, 120 * time.Hour} {
			t.Run(fmt.Sprint(i, " ", ahead), func(t *testing.T) {
				l := newTwoKindsLab(t)
				l.rewrite = withDefaults
				l.changePool(func(p *work.Pool) { p.TimeLimits = limits })
				l.step(l.maintenance(ahead))
				for _, g := range []int{0, 2} {
					shown, _ := l.e.GPUStates().Of(g)
					if job := l.run(onKinds("ann", 1, l.e.GPUs()[g].Model), time.Hour); job.IsQueued() == (shown == GPUFree) {
						t.Errorf("GPU %d is shown as %s, and a job for it is %s", g, shown, job.State)
					}
				}
			})
		}
	}
}
