package query

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

func TestKeptGPUNamesOnlyVisibleModels(t *testing.T) {
	f := newFixture(t, newHost("a", 1))
	f.apply(engine.SetTenant{Tenant: work.Tenant{Name: work.ModelsTenant}})
	f.apply(engine.SetFloor{Pool: "p", Floor: &work.Floor{
		GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}, Models: []string{"chat", "secret"}, Until: f.now,
	}})
	g := must(f.GPU(Scope{Tenant: "bob", Models: []string{"chat"}}, "0"))
	f.expect(`"kept",{"for":"models","text":"models (chat)","until":"2026-01-01T00:00:00Z"},1`, g.State, g.Kept, f.GPUCounts()[engine.GPUKept])
}

func TestLocalUsersSeeAllUtilisation(t *testing.T) {
	f := newFixture(t, newHost("a", 1))
	owner := work.Owner{Task: f.submit("1", work.Spec{}), Epoch: 1}
	f.state.SetSamples([][]driver.Sample{{{Owner: owner, GPUID: "a0", Compute: 0.25, MemMiB: 7}}})
	f.expect("7,25", must(f.GPU(localBob, "0")).Holders[0].Slice.Use.MemoryMiB, f.Map(localBob).GPUs[0].Slices[0][8])
	f.expect("null,-1", must(f.GPU(bob, "0")).Holders[0].Slice.Use, f.Map(bob).GPUs[0].Slices[0][8])
}
