package serving

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestListedContextIsAtMostTheEngines(t *testing.T) {
	for declared, want := range map[int]int{0: 4096, 1000: 1000, 8000: 4096} {
		spec := vllmModel(t, "m", modelfiletest.Qwen7B(), "--max-model-len", "4096")
		spec.ContextLength = declared
		unittest.Equal(t, "listed", servingWith(t, spec).Models("", false)[0].ContextLength, want)
	}
}

func TestRaisedContextMustFit(t *testing.T) {
	spec := vllmModel(t, "m", modelfiletest.Qwen7B(), "--max-model-len", "40000")
	spec.Env = engine.WithRaisedContext(spec.Env, 40000)
	s := servingWith(t)
	unittest.Contains(t, "beyond the model", s.Put(t.Context(), spec, nil), "give --context-length 32768")
	spec.GPUs = "2g.20gb"
	unittest.Contains(t, "beyond the GPU", s.Put(t.Context(), spec, nil), "the largest that fits is --context-length ")
}

func TestAdviceSuitsTheMachine(t *testing.T) {
	rm := *servingWith(t, vllmModel(t, "m", modelfiletest.Qwen7B())).described("m")
	rm.hostGPUs = 1
	for deviceMiB, fitsWithFP8 := range map[int64]bool{14 << 10: true, 8 << 10: false} {
		advice := rm.adviseOnFit(device{"small", deviceMiB, deviceMiB})
		unittest.Equal(t, advice, strings.Contains(advice, "--fp8"), fitsWithFP8)
		unittest.Equal(t, advice, strings.Contains(advice, "more GPUs"), false)
	}
}

func TestNeighbourThatMustRestartIsNamed(t *testing.T) {
	all := []*resolvedModel{servingWith(t, vllmModel(t, "a", modelfiletest.Tiny())).described("a")}
	for heldMiB, want := range map[int64]bool{20: false, 21: true} {
		ledgers := []apitype.ModelGPU{{CapacityMiB: 24, Engines: []apitype.ModelEngine{{Model: "a", AwakeMiB: heldMiB}}}}
		text := describeRestarts(&apitype.ModelFit{AwakeMiB: 4, Beside: []string{"a"}}, all, ledgers)
		unittest.Equal(t, text, strings.Contains(text, "a must restart"), want)
	}
}
