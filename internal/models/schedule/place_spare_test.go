package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMemoryThatAJobCanHave(t *testing.T) {
	for worker, want := range map[string]work.SpareMemory{
		"worker 1 awake=a":          {MiB: 18 << 10, IdleMiB: 48 << 10},
		"worker 1 awake=a asleep=b": {MiB: 18<<10 - 1792, IdleMiB: 18 << 10},
		"worker 1 awake=a gpus=2":   {},
	} {
		unittest.Equal(t, worker, playing(t, "a sleeps gpu=30; b sleeps gpu=60", worker).s.SpareMemory(1), want)
	}
}
