package query

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWorkingModelsLeavesOutBrokenGPUs(t *testing.T) {
	const small, large = "A100-40GB", "H100-80GB"
	e := engine.New(engine.Config{})
	r := NewReader(&State{Engine: e})
	unittest.Equal(t, "pools", e.Step(1, engine.SetPools{Pools: []work.Pool{{Name: "main", Mode: work.Dynamic}}}).Err, nil)
	host := gpu.HostInfo{Name: "h", CPUMilli: 1000, MemMiB: 1024, GPUs: []gpu.GPUInfo{{ID: "a", Model: small}, {ID: "b", Model: large}}}
	working := func(broken ...string) (keys []string) {
		report := engine.Inventory{Site: "fake", Models: gpu.Builtin(), Hosts: []gpu.HostInfo{host}}
		for _, id := range broken {
			report.Verdicts = append(report.Verdicts, engine.Verdict{GPUID: id, Action: gpu.VerdictBroken, Reason: "gone"})
		}
		unittest.Equal(t, "report", e.Step(1, report).Err, nil)
		for _, m := range r.WorkingModels("main", work.Request{GPUs: 1}) {
			keys = append(keys, m.Key)
		}
		return keys
	}
	unittest.Equal(t, "one is broken", working("b"), []string{small})
	unittest.Equal(t, "working GPUs", r.WorkingHostGPUs("main"), 1)
	unittest.Equal(t, "all are broken", working("a", "b"), []string{small, large})
	unittest.Equal(t, "all are back", working(), []string{small, large})
}
