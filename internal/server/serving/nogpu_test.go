package serving

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// A worker without a GPU has a nominal capacity, which its models must not fill.
func TestModelWithoutAGPUBooksNoGPUMemory(t *testing.T) {
	for _, program := range []string{"serve", "llama-server"} {
		o := host(t)
		o.DefaultPool, o.ConfigModels = "main", []apitype.ModelSpec{{Name: "speech", Command: []string{program}, GPUs: "0"}}
		s := New(o)
		unittest.Contains(t, "applyConfigured", s.reloader.applyConfigured(t.Context()), "")
		models, unusable := s.resolver.resolveAll(s.store.all())
		if len(models) != 1 {
			t.Fatal(unusable)
		}
		unittest.Equal(t, program, models[0].Scheduling.Memory.Size(1000, 1000).AwakeMiB, int64(cost.NoGPUMiB))
	}
}
