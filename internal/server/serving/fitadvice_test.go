package serving

import (
	"testing"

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
