package worker

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

func TestDeviceEnv(t *testing.T) {
	t.Setenv("NVIDIA_VISIBLE_DEVICES", "a,b,c,d")
	t.Setenv("GPUPOOL_GPU_UUIDS", "a,b,c,d")
	for visible, want := range map[string]string{
		"7,6,5,4": "CUDA_VISIBLE_DEVICES=5,4 NVIDIA_VISIBLE_DEVICES=c,d GPUPOOL_GPU_UUIDS=c,d",
		"":        "CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES=2,3",
	} {
		t.Setenv(visibleDevices, visible)
		if got := strings.Join(deviceEnv(protocol.Placement{FirstDevice: 2, DeviceCount: 2}), " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if got := deviceEnv(protocol.Placement{}); got != nil {
			t.Errorf("an engine on all GPUs got %s", got)
		}
	}
}

func TestEngineIsJudgedByItsOwnGPUs(t *testing.T) {
	w := worker{o: Options{CheckpointCommand: []string{"true"}}, lastSample: sample{devices: []Device{{TotalMiB: 100, UsedMiB: 90}, {TotalMiB: 100, UsedMiB: 20}}}}
	for p, free := range map[protocol.Placement]int64{{}: 10, {FirstDevice: 1, DeviceCount: 1}: 80} {
		r := &replica{Status: protocol.Status{GPUMiB: 1}, processState: processState{process: &process{}, spec: protocol.Engine{Placement: p}}}
		if got := w.memoryFor(r.spec, false).FreeMiB; got != free || w.canCheckpoint(r) != (p.DeviceCount == 1) {
			t.Errorf("%+v: %d MiB are free, want %d; checkpoints: %t", p, got, free, w.canCheckpoint(r))
		}
	}
}
