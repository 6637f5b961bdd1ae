package resolve_test

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestModelsKeepOffGPUsThatAreTooSmall(t *testing.T) {
	fleet := resolve.KnownGPUs{{Key: "L4", MemoryMiB: 23034}, {Key: "L40S", MemoryMiB: 46068}, {Key: "H100", MemoryMiB: 81559}}
	tiny := resolvetest.VLLM(t, "m", modelfiletest.Tiny())
	remote := tiny
	remote.Facts = resolve.KnownFiles{}
	opaque := remote
	opaque.Definition.Command = []string{"sleep"}
	for what, c := range map[string]struct {
		in     resolve.Inputs
		lesson catalog.LearnedMemory
		want   []string // nil is any
	}{
		"a small model":           {tiny, catalog.LearnedMemory{}, nil},
		"28 GiB of weights":       {resolvetest.VLLM(t, "m", modelfiletest.Qwen14B()), catalog.LearnedMemory{}, []string{"L40S", "H100"}},
		"a long context":          {resolvetest.VLLM(t, "m", modelfiletest.Qwen14B(), "--max-model-len", "128K"), catalog.LearnedMemory{}, []string{"H100"}},
		"a learned KV cache size": {tiny, catalog.LearnedMemory{MinKVMiB: 30 << 10}, []string{"L40S", "H100"}},
		"an unknown size":         {remote, catalog.LearnedMemory{}, []string{"H100"}},
		"any command":             {opaque, catalog.LearnedMemory{}, nil},
		"after out of memory":     {opaque, catalog.LearnedMemory{OOMDeviceMiB: 23034}, []string{"L40S", "H100"}},
	} {
		c.in.Server = &resolve.Server{Hardware: fleet}
		lesson, _ := resolvetest.Resolve(t, c.in).Lesson(c.lesson)
		c.in.Definition.Learned = &lesson
		unittest.Equal(t, what, resolvetest.Resolve(t, c.in).Scheduling.Class.Request.Models, c.want)
	}
}

func TestModelTooLargeByItsFilesAsksForALargerGPU(t *testing.T) {
	in := resolvetest.VLLM(t, "m", modelfiletest.Qwen7B())
	in.Server = &resolve.Server{Hardware: resolve.KnownGPUs{{Key: "small", MemoryMiB: 12 << 10}}, Remote: true, Autoscaled: true}
	x := resolvetest.Resolve(t, in).Scheduling
	if mib := x.Class.Request.GPUMemMiB; mib < x.Memory.WeightsMiB || mib > 22<<10 {
		t.Errorf("it asks for %d MiB, want what an L4 has or less, and more than its weights", mib)
	}
}

func TestAdviceSuitsTheMachine(t *testing.T) {
	rm := *resolvetest.Resolve(t, resolvetest.VLLM(t, "m", modelfiletest.Qwen7B()))
	rm.HostGPUs = 1
	for deviceMiB, fitsWithFP8 := range map[int64]bool{14 << 10: true, 8 << 10: false} {
		advice := rm.ExplainTooLarge(resolve.Device{Name: "small", TotalMiB: deviceMiB, SliceMiB: deviceMiB}, deviceMiB, "")
		unittest.Contains(t, "advice", advice, "quantised version")
		unittest.Equal(t, advice, strings.Contains(advice, "--fp8"), fitsWithFP8)
		unittest.Equal(t, advice, strings.Contains(advice, "more GPUs"), false)
	}
}
