package inventory

import (
	"maps"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func TestMIGStrategies(t *testing.T) {
	const h100, a100 = "NVIDIA-H100-80GB-HBM3", "NVIDIA-A100-SXM4-40GB"
	for name, x := range map[string]struct {
		product, memory, count string
		has                    map[corev1.ResourceName]int64
		want                   []string
	}{
		"whole":           {h100, "81559", "2", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 2}, []string{"H100-80GB", "H100-80GB"}},
		"mixed":           {h100, "81559", "2", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 1, "nvidia.com/mig-1g.10gb": 7}, []string{"H100-80GB", "H100-80GB-MIG-7x1g.10gb"}},
		"mixed, with +me": {h100, "81559", "1", map[corev1.ResourceName]int64{"nvidia.com/mig-1g.10gb.me": 1, "nvidia.com/mig-3g.40gb": 1}, []string{"H100-80GB-MIG-1x3g.40gb-1x1g.10gb+me"}},
		"single":          {a100 + "-MIG-1g.5gb", "4864", "14", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 14}, []string{"A100-40GB-MIG-7x1g.5gb", "A100-40GB-MIG-7x1g.5gb"}},
		"single, of two":  {a100 + "-MIG-1g.10gb", "9856", "4", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 4}, []string{"A100-40GB-MIG-4x1g.10gb"}},
		"single, wrong":   {a100 + "-MIG-INVALID", "0", "0", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 0}, nil},
		"unknown product": {"", "", "", map[corev1.ResourceName]int64{"nvidia.com/mig-1g.10gb": 7}, []string{"GPU-MIG-7x1g.10gb"}},
	} {
		labels := map[string]string{podinfo.LabelProduct: x.product, labelMemory: x.memory, labelCount: x.count}
		n := nodeOf(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n", Labels: labels}, Status: corev1.NodeStatus{Capacity: kubetest.Resources(x.has)}})
		var got []string
		for _, g := range n.host.GPUs {
			got = append(got, g.Model)
		}
		if !slices.Equal(got, x.want) {
			t.Errorf("%s: the GPUs are %q, wanted %q", name, got, x.want)
		}
	}
}

func TestUnavailableInstancesCordonTheirGPUs(t *testing.T) {
	const kind = "nvidia.com/mig-1g.10gb"
	all := kubetest.Resources(map[corev1.ResourceName]int64{kind: 14})
	n := nodeOf(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n", Labels: map[string]string{podinfo.LabelProduct: "NVIDIA-H100-80GB-HBM3", labelMemory: "81559", labelCount: "2"}},
		Status: corev1.NodeStatus{Capacity: all, Allocatable: all}})
	c := New("", nil, false)
	out := func() string {
		var ids []string
		for _, v := range c.cordonVerdicts(n) {
			ids = append(ids, v.GPUID)
		}
		return strings.Join(ids, " ")
	}
	if got := out(); got != "" {
		t.Errorf("%s is cordoned although no instance is in use", got)
	}
	c.boundPods["n"] = map[types.UID]boundPod{"a": {gpus: podinfo.GPUCounts{kind: 2}, name: "default/theirs"}}
	if got := out(); got != "n/mig-1" {
		t.Errorf("with two instances used by an unmanaged pod, %q is cordoned", got)
	}
	for start := range 6 { // the pool itself uses all but one there
		c.holder["n/mig-1/1g.10gb/"+string(rune('0'+start))] = work.Owner{Task: 1}
	}
	if got := out(); got != "n/mig-1 n/mig-0" {
		t.Errorf("with one idle instance, %q is cordoned", got)
	}
	clear(c.boundPods)
	n.Status.Allocatable = maps.Clone(all)
	n.Status.Allocatable[kind] = resource.MustParse("13")
	if v := c.cordonVerdicts(n); len(v) != 1 || !strings.Contains(v[0].Reason, "offers 13 of 14") {
		t.Errorf("with an unhealthy instance: %+v", v)
	}
}
