package serving

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const fastLoader = "--load-format=instanttensor"

func TestFastLoaderIsBooked(t *testing.T) {
	spec := modelfiletest.Qwen7B()
	s := servingWith(t, vllmModel(t, "plain", spec), vllmModel(t, "fast", spec, fastLoader),
		vllmModel(t, "tight", spec, fastLoader, "--kv-cache-memory-bytes=2G"))
	const gpuMiB, embeddingsMiB = 48 << 10, 1040
	plain, fast := s.described("plain").Memory.Size(gpuMiB, gpuMiB), s.described("fast").Memory.Size(gpuMiB, gpuMiB)
	unittest.Equal(t, "the default cache is smaller", plain.KVMiB < fast.KVMiB, true)
	unittest.Equal(t, "KV cache", fast.KVMiB, 3*embeddingsMiB)
	unittest.Equal(t, "more host memory", fast.HostMiB-plain.HostMiB, 128)
	unittest.Contains(t, "warning", s.Fit("tight").Warnings, "instanttensor needs about")
	unittest.Contains(t, "trial", s.TryLoader("tight", "instanttensor"), "instanttensor needs about")
}

func TestAdviceOnSlowReloads(t *testing.T) {
	slow := apitype.ModelEngine{Model: "m", OnDisk: true, ReloadS: 12}
	for _, c := range []struct {
		option  string
		engines []apitype.ModelEngine
		want    string
	}{
		{"-tp=1", []apitype.ModelEngine{slow}, "m takes 12.0 s, and its TTFT limit is 10s. Try vLLM's --load-format instanttensor"},
		{fastLoader, []apitype.ModelEngine{slow}, "Try --fp8"},
		{"--quantization=fp8", []apitype.ModelEngine{slow}, "times it), or more host memory"},
		{"-tp=1", []apitype.ModelEngine{slow, {Model: "m", State: "awake"}}, "[]"},
		{"-tp=1", []apitype.ModelEngine{{Model: "m", OnDisk: true, ReloadS: 2, SwitchS: 20}}, "[]"}, // It waits for a busy GPU.
		{"-tp=1", []apitype.ModelEngine{{Model: "m", OnDisk: true, ReloadS: 7, SwitchS: 7}}, "[]"},
	} {
		rm := servingWith(t, vllmModel(t, "m", modelfiletest.Tiny(), c.option)).described("m")
		unittest.Contains(t, c.option, fmt.Sprint(reloadWarnings([]*resolvedModel{rm}, []apitype.ModelGPU{{Engines: c.engines}})), c.want)
	}
}
