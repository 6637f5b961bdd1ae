package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const fastLoader = "--load-format=instanttensor"

func TestFastLoaderIsBooked(t *testing.T) {
	spec := modelfiletest.Qwen7B()
	s := servingWith(t, vllmModel(t, "plain", spec), vllmModel(t, "fast", spec, fastLoader),
		vllmModel(t, "tight", spec, fastLoader, "--kv-cache-memory-bytes=2G"))
	const gpuMiB, embeddingsMiB = 48 << 10, 1040
	plain, fast := s.described("plain").Scheduling.Memory.Size(gpuMiB, gpuMiB), s.described("fast").Scheduling.Memory.Size(gpuMiB, gpuMiB)
	unittest.Equal(t, "the default cache is smaller", plain.KVMiB < fast.KVMiB, true)
	unittest.Equal(t, "KV cache", fast.KVMiB, 3*embeddingsMiB)
	unittest.Equal(t, "more host memory", fast.HostMiB-plain.HostMiB, 128)
	unittest.Contains(t, "warning", s.Fit("tight").Warnings, "instanttensor needs about")
	unittest.Contains(t, "trial", s.TryLoader("tight", "instanttensor"), "instanttensor needs about")
}
