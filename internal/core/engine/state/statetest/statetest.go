// Package statetest fills the engine's stores, for the tests of one of its packages. It schedules nothing and routes no
// fact, so a test that needs either belongs to package engine. Its cost is linear in the number of GPUs.
package statetest

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// New returns stores with a dynamic pool "p" of these settings, and a host "h" with a GPU of each kind that is given. Set
// the step's Record to apply the facts that the component under test emits.
func New(pool work.Pool, kinds ...string) (*state.Step, *state.Stores) {
	var cfg state.Config
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" || m.Key == "T4" {
			cfg.Models = append(cfg.Models, gpu.NewGeometry(m))
		}
	}
	st := state.NewStep(cfg, func(f state.Fact) { panic(fmt.Sprintf("the test applies no fact, but got %+v", f)) })
	s := state.NewStores(&st.Env)
	s.AdvanceTo(work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)))

	pool.Name, pool.Mode = "p", work.Dynamic
	s.Pools.Apply(state.PoolSet{Pool: pool})
	host := gpu.HostInfo{Name: "h", Driver: "test", CPUMilli: 64000, MemMiB: 512 << 10}
	for i, kind := range kinds {
		host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: fmt.Sprint(i), Model: kind})
	}
	s.Inventory.Apply(st.Now, state.HostJoined{Host: host, Pool: pool.Name})
	s.Inventory.Apply(st.Now, state.HostAvailabilityChanged{Up: true})
	return st, s
}
