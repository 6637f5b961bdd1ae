package inventory

import (
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func nodeWith(gpus string, labels map[string]string) *corev1.Node {
	n := kubetest.ReadyNode("n")
	n.Labels = labels
	n.Status.Capacity[podinfo.ResourceGPU] = resource.MustParse(gpus)
	n.Status.Allocatable = maps.Clone(n.Status.Capacity)
	return n
}

func TestLostLabelsAreRemembered(t *testing.T) {
	for _, product := range []string{"NVIDIA-H100-80GB-HBM3", "NVIDIA-H100-80GB-HBM3-MIG-1g.10gb"} {
		inv := New("gpupool", nil, false)
		inv.UpdateNode(nodeWith("7", map[string]string{podinfo.LabelProduct: product, labelMemory: "81559"}), false /* gone */)
		before := inv.Observe().Hosts
		p := kubetest.MakePod("p").With(func(p *corev1.Pod) { p.Spec.NodeSelector = map[string]string{podinfo.LabelProduct: product} }).Pod
		for _, labels := range []map[string]string{{podinfo.LabelProduct: product}, nil, nil} {
			inv.UpdateNode(nodeWith("7", labels), false /* gone */)
			unittest.Equal(t, "hosts", inv.Observe().Hosts, before)
			unittest.Equal(t, "a pod that selects it waits", inv.AwaitsLabels(p), labels == nil)
			unittest.Equal(t, "that pod may preempt there", inv.EligibleNodes(p, false).allows("n"), labels != nil)
			unittest.Equal(t, "that pod may start", inv.CheckFit(p, "n") == nil, labels != nil)
		}
		inv.UpdateNode(nodeWith("7", map[string]string{podinfo.LabelProduct: "Tesla-T4", labelMemory: "15360"}), false /* gone */)
		unittest.Contains(t, "the new model", inv.Observe().Hosts[0].GPUs[0].Model, "T4")
	}
}

func TestShrunkNodeIsNotOverbooked(t *testing.T) {
	inv, owner := New("gpupool", nil, false), work.Owner{Task: 1, Epoch: 1}
	inv.UpdateNode(nodeWith("3", nil), false /* gone */)
	inv.Assign(owner, Assignment{Host: "n", GPUs: []string{"n/3"}})
	inv.UpdatePod(kubetest.MakePod("p").RunningOn("n").Pod, owner, false /* gone */)
	verdicts := inv.Observe().Verdicts
	if len(verdicts) != 1 || verdicts[0].Action != gpu.VerdictCordon {
		t.Errorf("the pod has one of the three GPUs, but the verdicts are %+v", verdicts)
	}
}

func TestNodeWithoutCapacityKeepsItsPods(t *testing.T) {
	inv, n := New("gpupool", nil, false), kubetest.ReadyNode("n")
	delete(n.Status.Capacity, podinfo.ResourceGPU)
	delete(n.Status.Allocatable, podinfo.ResourceGPU)
	inv.UpdateNode(n, false /* gone */)
	inv.UpdatePod(kubetest.MakePod("p").RunningOn("n").Pod, work.Owner{Task: 1, Epoch: 1}, false /* gone */)
	unittest.Equal(t, "unreachable", inv.Observe().Unreachable, []string{"n"})
}

func TestWithdrawnDeviceIsBrokenOnlyIfItsHolderIsKnown(t *testing.T) {
	for isExact, want := range map[bool]int{true: 1, false: 0} {
		inv := New("gpupool", nil, isExact)
		for devices := 2; devices > 0; devices-- {
			n, slice := kubetest.DRANode("n")
			slice.Spec.Devices = slice.Spec.Devices[:devices]
			inv.UpdateNode(n, false /* gone */)
			inv.UpdateResourceSlice(slice, false /* gone */)
		}
		unittest.Equal(t, "verdicts", len(inv.Observe().Verdicts), want)
	}
}
