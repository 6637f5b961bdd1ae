package inventory

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func nodeOfType(kind string, labels ...string) *corev1.Node {
	n := kubetest.ReadyNode(kind)
	n.Labels = map[string]string{corev1.LabelInstanceTypeStable: kind}
	for i := 0; i < len(labels); i += 2 {
		n.Labels[labels[i]] = labels[i+1]
	}
	return n
}

// suitedTypes applies kube-scheduler's filter to node groups' templates, as cluster-autoscaler does.
func suitedTypes(p *corev1.Pod) (kinds []string) {
	for _, n := range []*corev1.Node{
		nodeOfType("t4", labelMemory, "15360"), nodeOfType("h100", labelMemory, "81559", "spot", "no"), nodeOfType("unlabelled"),
		nodeOfType("g5", labelAWSMemory, "24576"), nodeOfType("p5", labelAWSMemory, "81920"),
		nodeOfType("auto-g5", labelAutoModeMemory, "24576"), nodeOfType("auto-p5", labelAutoModeMemory, "81920"),
	} {
		if ok, _ := nodeaffinity.GetRequiredNodeAffinity(p).Match(n); ok {
			kinds = append(kinds, n.Name)
		}
	}
	return kinds
}

func TestPlaceholderAsksForANodeThatHoldsTheModel(t *testing.T) {
	inv := New("gpupool", nil, false)
	suited := func(r work.Request) []string {
		var p corev1.Pod
		inv.Require(&p, r)
		return suitedTypes(inv.PlaceholderFor(&p, ""))
	}
	large := work.Request{GPUMemMiB: 60 << 10}
	unittest.Equal(t, "any GPU", len(suited(work.Request{GPUs: 1})), 7)
	unittest.Equal(t, "selector", suited(work.Request{GPUs: 1, NodeSet: "spot=no"}), []string{"h100"})
	unittest.Equal(t, "60 GiB", suited(large), []string{"h100", "unlabelled", "p5", "auto-p5"})
	for _, gone := range []bool{false, true} {
		inv.UpdateNode(nodeOfType("unlabelled", labelMemory, "15360", podinfo.LabelProduct, "Tesla-T4"), gone)
		unittest.Equal(t, "once a type has proved too small", suited(large), []string{"h100", "p5", "auto-p5"})
	}
}

func TestWorkerCanMoveToAnEqualGPU(t *testing.T) {
	inv := New("gpupool", nil, false)
	inv.UpdateNode(nodeOfType("unlabelled", labelMemory, "81559"), false)
	var p corev1.Pod
	inv.PlaceWorker(&p, "unlabelled")
	unittest.Equal(t, "node", p.Spec.NodeName, "unlabelled")
	unittest.Equal(t, "types", suitedTypes(&p), []string{"h100", "unlabelled", "p5", "auto-p5"})

	p.Spec = corev1.PodSpec{Volumes: make([]corev1.Volume, 1)}
	p.Spec.Volumes[0].PersistentVolumeClaim = &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "unbound"}
	inv.PlaceWorker(&p, "unlabelled")
	unittest.Equal(t, "pinned for kube-scheduler", append(suitedTypes(&p), p.Spec.NodeName), []string{"unlabelled", ""})
}
