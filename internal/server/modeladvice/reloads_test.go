package modeladvice

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAdviceOnSlowReloads(t *testing.T) {
	slow := apitype.ModelEngine{Model: "m", OnDisk: true, ReloadS: 12}
	for _, c := range []struct {
		option  string
		engines []apitype.ModelEngine
		want    string
	}{
		{"-tp=1", []apitype.ModelEngine{slow}, "m takes 12.0 s, and its TTFT limit is 10s. Try vLLM's --load-format instanttensor"},
		{"--load-format=instanttensor", []apitype.ModelEngine{slow}, "Try --fp8"},
		{"--quantization=fp8", []apitype.ModelEngine{slow}, "times it), or more host memory"},
		{"-tp=1", []apitype.ModelEngine{slow, {Model: "m", State: "awake"}}, "[]"},
		{"-tp=1", []apitype.ModelEngine{{Model: "m", OnDisk: true, ReloadS: 2, SwitchS: 20}}, "[]"}, // It waits for a busy GPU.
		{"-tp=1", []apitype.ModelEngine{{Model: "m", OnDisk: true, ReloadS: 7, SwitchS: 7}}, "[]"},
	} {
		rm := resolvetest.Resolve(t, resolvetest.VLLM(t, "m", modelfiletest.Tiny(), c.option))
		unittest.Contains(t, c.option, fmt.Sprint(reloadWarnings([]*resolve.Model{rm}, []apitype.ModelGPU{{Engines: c.engines}})), c.want)
	}
}
