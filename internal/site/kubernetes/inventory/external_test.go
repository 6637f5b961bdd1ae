package inventory

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func TestOnlyWithdrawnGPUsAreFaults(t *testing.T) {
	for _, c := range []struct {
		cordoned, unmanagedPod bool
		allocatable            string
		faults, external       int
	}{{true, false, "4", 0, 4}, {false, true, "4", 0, 1}, {false, false, "3", 1, 0}, {false, true, "3", 1, 1}} {
		inv, n := New("gpupool", nil, false), kubetest.ReadyNode("node")
		n.Spec.Unschedulable = c.cordoned
		n.Status.Capacity = corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("4")}
		n.Status.Allocatable = corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse(c.allocatable)}
		inv.UpdateNode(n, false /* gone */)
		if c.unmanagedPod {
			inv.UpdatePod(kubetest.MakePod("other").Requests(1, 0).RunningOn("node").Pod, work.Owner{}, false /* gone */)
		}
		byExternal := map[bool]int{}
		for _, v := range inv.Observe().Verdicts {
			byExternal[v.External]++
		}
		if byExternal[false] != c.faults || byExternal[true] != c.external {
			t.Errorf("%+v: got %d faults and %d external cordons", c, byExternal[false], byExternal[true])
		}
	}
}
