package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestH100PCIeIsSlowerThanSXM(t *testing.T) {
	for name, want := range map[string]float64{"NVIDIA H100 PCIe": 1.68, "H100-PCIE-80GB": 1.68, "H100": 1} {
		g, _, _ := FindGPU(name)
		unittest.Equal(t, name, g.Bandwidth, want)
	}
}
