package nvidia

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

func TestModelFromNodeLabels(t *testing.T) {
	for name, want := range map[string]string{"NVIDIA-A100-SXM4-40GB": "A100-40GB", "NVIDIA-X1": "X1-40GB"} {
		if got := ModelNamed(name, 40960).Key; got != want {
			t.Errorf("ModelNamed(%s) = %s, want %s", name, got, want)
		}
	}
	for name, want := range map[string]string{"NVIDIA-A100-SXM4-40GB": "A100-40GB", "NVIDIA-A100-SXM4-80GB": "A100-80GB", "Tesla-T4": ""} {
		if got, ok := ModelWithProfile(name, "1g.10gb"); got.Key != want || ok != (want != "") {
			t.Errorf("ModelWith(%s) = %q, %t; want %q", name, got.Key, ok, want)
		}
	}
}

func TestUnknownModelWithoutPlacements(t *testing.T) {
	m, fromNVML, err := modelOf(protocol.GPUInfo{Name: "X1", MemoryMiB: 24576, HasMIG: true}, []protocol.Profile{
		{Name: "MIG half", ID: 5, Compute: 2, MaxInstances: 2, MemoryMiB: 12000},
		{ID: 0, Compute: 4, MaxInstances: 1, MemoryMiB: 24000},
	})
	if half, _ := m.Profile("half"); err != nil || fromNVML || !slices.Equal(half.Starts, []int{0, 2}) {
		t.Errorf("got %+v, %t, %v", m, fromNVML, err)
	}
}

func TestDiffFromBuiltin(t *testing.T) {
	for want, change := range map[string]func(*gpu.Model){
		"":                                func(*gpu.Model) {},
		"4 memory units and 7 compute":    func(m *gpu.Model) { m.MemoryUnits = 4 },
		"1g.10gb of the table is missing": func(m *gpu.Model) { m.Profiles = m.Profiles[1:] },
		"1g.10gb is not in the table":     func(m *gpu.Model) { m.Profiles[0].ID = 99 },
		"1g.10gb takes 1 units at [0],":   func(m *gpu.Model) { m.Profiles[0].Starts = []int{0} },
	} {
		m := ModelNamed("H100", 81559)
		m.Profiles = slices.Clone(m.Profiles)
		change(&m)
		if got := diffFromBuiltin(m); !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
