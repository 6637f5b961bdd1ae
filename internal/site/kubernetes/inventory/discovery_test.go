package inventory

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
)

// TestDiscoveredNodes: counts, memory and sharing are read from labels as GPU feature discovery v0.20.2 writes them
// (internal/lm/resource.go and mig-strategy.go), whether or not the built-in table has the board.
func TestDiscoveredNodes(t *testing.T) {
	const h100 = "gpu.product=NVIDIA-H100-80GB-HBM3"
	for _, x := range []struct {
		labels, resource string
		offered          int64
		want             string
	}{
		{h100 + " gpu.memory=81559 gpu.replicas=1", "gpu", 2, "2 x H100-80GB of 81559 MiB"},
		{h100 + "-SHARED gpu.memory=81559 gpu.replicas=2", "gpu", 2, "2 x H100-80GB of 81559 MiB, replicas"},
		{h100 + "-SHARED gpu.memory=81559 gpu.replicas=4 gpu.sharing-strategy=mps", "gpu", 4, "4 x H100-80GB-MPS-4 of 20389 MiB, replicas"},
		{h100 + "-MIG-1g.10gb gpu.memory=9984", "gpu", 7, "1 x H100-80GB-MIG-7x1g.10gb of 9984 MiB, isolated"},
		{h100 + "-MIG-1g.10gb-SHARED gpu.memory=9984 gpu.replicas=2", "gpu", 14, "2 x H100-80GB-MIG-7x1g.10gb-SHARED of 9984 MiB, replicas"},
		{h100 + " gpu.memory=81559 gpu.replicas=0 mig-3g.40gb.replicas=3", "mig-3g.40gb", 6, "3 x H100-80GB-MIG-2x3g.40gb-SHARED of 40448 MiB, replicas"},
		{"gpu.product=NVIDIA-H20-MIG-1g.12gb gpu.memory=11008", "gpu", 7, "1 x H20-MIG-7x1g.12gb of 11008 MiB, isolated"},
		{"gpu.product=NVIDIA-A30 gpu.memory=24576 gpu.count=1 mig-1g.6gb.memory=5836", "mig-1g.6gb", 4, "1 x A30-24GB-MIG-4x1g.6gb of 5836 MiB, isolated"},
		{"gpu.product=NVIDIA-B200 gpu.memory=183359 gpu.count=1 mig-1g.23gb.memory=20992", "mig-1g.23gb", 7, "1 x B200-180GB-MIG-7x1g.23gb of 20992 MiB, isolated"},
		{"gpu.product=NVIDIA-B300-SXM6-AC gpu.memory=275040 mig-1g.34gb.memory=31232", "mig-1g.34gb", 7, "1 x B300-SXM6-AC-269GB-MIG-7x1g.34gb of 31232 MiB, isolated"},
		{"gpu.product=NVIDIA-H20-MIG-INVALID", "gpu", 7, "no GPU"},
	} {
		n := &corev1.Node{}
		n.Labels, n.Status.Capacity = map[string]string{}, kubetest.Resources(map[corev1.ResourceName]int64{corev1.ResourceName("nvidia.com/" + x.resource): x.offered})
		for label := range strings.FieldsSeq(x.labels) {
			key, value, _ := strings.Cut(label, "=")
			n.Labels["nvidia.com/"+key] = value
		}
		if got := describeNode(t, nodeOf(n)); got != x.want {
			t.Errorf("%s: got %s, want %s", x.labels, got, x.want)
		}
	}
}

// TestRecordedNodes reads the labels and capacities that NVIDIA's own device plugin and GPU feature discovery gave a real
// kubelet. GPUPOOL_RECORD=1 make test-operators records them.
func TestRecordedNodes(t *testing.T) {
	for layout, want := range map[string]string{
		"whole":              "2 x H100-80GB of 81559 MiB",
		"time-sliced":        "2 x H100-80GB of 81559 MiB, replicas",
		"mps":                "4 x H100-80GB-MPS-4 of 20389 MiB, replicas",
		"single":             "1 x H100-80GB-MIG-7x1g.10gb of 9984 MiB, isolated",
		"single-time-sliced": "2 x H100-80GB-MIG-7x1g.10gb-SHARED of 9984 MiB, replicas",
		"mixed":              "2 x H100-80GB-MIG-2x3g.40gb of 40448 MiB, isolated",
		"mixed-time-sliced":  "3 x H100-80GB-MIG-2x3g.40gb-SHARED of 40448 MiB, replicas",
		"a30":                "1 x A30-24GB-MIG-4x1g.6gb of 5836 MiB, isolated",
		"b300":               "1 x B300-SXM6-AC-269GB-MIG-7x1g.34gb of 31232 MiB, isolated",
	} {
		text, err := os.ReadFile("../../../../testdata/kubernetes/nodes/" + layout + ".json")
		kubetest.Must(t, err)
		var n corev1.Node
		kubetest.Must(t, json.Unmarshal(text, &n))
		if got := describeNode(t, nodeOf(&n)); got != want {
			t.Errorf("%s: got %s, want %s", layout, got, want)
		}
	}
}

// describeNode counts a node's GPUs, and describes the last.
func describeNode(t *testing.T, n *node) string {
	t.Helper()
	if len(n.host.GPUs) == 0 {
		return "no GPU"
	}
	m := n.models[n.host.GPUs[len(n.host.GPUs)-1].Model]
	kubetest.Must(t, m.Validate())
	memory := m.MemoryMiB
	if m.MIGOnlyBaseKey != "" {
		memory = m.Profiles[0].MemoryMiB
	}
	words := []string{fmt.Sprintf("%d x %s of %d MiB", len(n.host.GPUs), m.Key, memory)}
	if n.host.Sharing == gpu.SharingReplicas {
		words = append(words, "replicas")
	}
	if len(work.Request{Milli: 1, Isolation: work.IsolationMIG}.FractionalFits(m)) > 0 && m.MIGOnlyBaseKey != "" {
		words = append(words, "isolated")
	}
	return strings.Join(words, ", ")
}

// TestUnknownBoardOnDemand: the DRA driver's own places are used for a board that the table lacks.
func TestUnknownBoardOnDemand(t *testing.T) {
	all := []device{{product: "NVIDIA A30", memMiB: 24576, units: 4}, {profile: "2g.12gb", memMiB: 11968, start: 2, units: 2}, {profile: "2g.12gb", memMiB: 11968, units: 2}}
	m := modelOf(all, true)
	if p, _ := m.Profile("2g.12gb"); !m.OnDemand || m.Validate() != nil || fmt.Sprint(p.Starts, p.MemoryMiB, m.Milli(p)) != "[0 2] 11968 500" {
		t.Errorf("it is %+v", m)
	}
}
