package placement

import (
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestSpreadPrefersOwnHosts(t *testing.T) {
	for _, x := range []struct {
		gpus, members, wantHosts int
	}{{1, 2, 2}, {0, 2, 2}, {1, 3, 2}, {4, 2, 2}} {
		c := hosts(t, 3, 4, func(int, *gpu.HostInfo) {})
		c.SetUsable(1, true, true) // cordoned
		on, _ := c.find(t, 1, work.Request{GPUs: x.gpus, Members: x.members, Spread: true})
		slices.Sort(on)
		on = slices.Compact(on)
		if len(on) != x.wantHosts || slices.Contains(on, 1) {
			t.Errorf("%d members of %d GPUs are on hosts %v", x.members, x.gpus, on)
		}
		if err := c.Check(); err != nil {
			t.Error(err)
		}
	}
}
