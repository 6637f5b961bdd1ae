package runner

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver"
)

func TestKeepGPUOrder(t *testing.T) {
	s := Spec{KeepGPUOrder: true, Devices: []string{"c", "a", "b"}, GPUs: []driver.Device{{Index: 5}, {Index: 1}, {Index: 3}}}
	for fenced, want := range map[bool]string{false: "[c a b] [5 1 3]", true: "[c a b] [2 0 1]"} {
		if got := fmt.Sprint(s.CUDADevices(fenced)); got != want {
			t.Errorf("fenced %t: got %s, want %s", fenced, got, want)
		}
	}
}
