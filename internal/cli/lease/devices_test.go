package lease

import (
	"slices"
	"testing"
	"testing/fstest"
)

func TestGPUsByBus(t *testing.T) {
	root := fstest.MapFS{
		"proc/driver/nvidia/gpus/0000:3b:00.0/information": {Data: []byte("Model: \t\t NVIDIA L40S\nGPU UUID: \t GPU-b\nBus Location: \t 0000:3b:00.0\nDevice Minor: \t 0\n")},
		"proc/driver/nvidia/gpus/0000:1a:00.0/information": {Data: []byte("Model: \t\t NVIDIA L40S\nGPU UUID: \t GPU-a\nBus Location: \t 0000:1a:00.0\nDevice Minor: \t 1\n")},
	}
	if got, hasDriver := gpusByBus(root, func(string) bool { return true }); !hasDriver || !slices.Equal(got, []string{"GPU-a", "GPU-b"}) {
		t.Errorf("got %v, %v, want the order of the bus, not of the minors", got, hasDriver)
	}
	if got, hasDriver := gpusByBus(root, func(node string) bool { return node == "/dev/nvidia0" }); !hasDriver || got != nil {
		t.Errorf("with a locked GPU: got %v, %v, want no numbers", got, hasDriver)
	}
	if _, hasDriver := gpusByBus(fstest.MapFS{}, nil); hasDriver {
		t.Error("found a driver on an empty machine")
	}
}
