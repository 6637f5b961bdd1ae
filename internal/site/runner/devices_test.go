package runner

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver"
)

func TestNumbered(t *testing.T) {
	two := Spec{Devices: []string{"GPU-5", "GPU-2"}, GPUs: []driver.Device{{Index: 5}, {Index: 2}}}
	besideLost := Spec{Devices: []string{"GPU-5"}, GPUs: []driver.Device{{Index: -1}}}
	mig := Spec{Devices: []string{"MIG-a"}, GPUs: []driver.Device{{Index: 3, MIG: true}}}
	mps := Spec{Devices: []string{"GPU-5"}, GPUs: []driver.Device{{Index: 5}}, MPS: &driver.MPS{}}
	for name, c := range map[string]struct {
		spec             Spec
		unfenced, fenced string
	}{
		"whole GPUs":           {two, "[GPU-2 GPU-5] [2 5]", "[GPU-2 GPU-5] [0 1]"},
		"beside a lost GPU":    {besideLost, "[GPU-5] []", "[GPU-5] [0]"},
		"a MIG instance":       {mig, "[MIG-a] []", "[MIG-a] [0]"},
		"an MPS client":        {mps, "[GPU-5] []", "[GPU-5] [0]"},
		"no numbers are known": {Spec{Devices: []string{"GPU-5"}}, "[GPU-5] []", "[GPU-5] []"},
	} {
		if got := fmt.Sprint(c.spec.CUDADevices(false)); got != c.unfenced {
			t.Errorf("%s, unfenced: got %s, want %s", name, got, c.unfenced)
		}
		if got := fmt.Sprint(c.spec.CUDADevices(true)); got != c.fenced {
			t.Errorf("%s, fenced: got %s, want %s", name, got, c.fenced)
		}
	}
}

func TestHasOwnNodes(t *testing.T) {
	const gpuInstance, computeInstance = " /dev/nvidia-caps/nvidia-cap21", " /dev/nvidia-caps/nvidia-cap22"
	for _, c := range []struct {
		nodes     string
		mig, want bool
	}{
		{"/dev/nvidia2", false, true},
		{"/dev/nvidiactl", false, false},
		{"/dev/nvidia2" + gpuInstance, true, false},
		{"/dev/nvidia2" + gpuInstance + computeInstance, true, true},
	} {
		s := Spec{DeviceNodes: strings.Fields(c.nodes), GPUs: []driver.Device{{Minor: 2, MIG: c.mig}}}
		if got := s.HasOwnDeviceNodes(); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
