package inventory

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func TestWorkerMemoryFollowsItsModels(t *testing.T) {
	has := corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("8"), corev1.ResourceMemory: resource.MustParse("1Ti")}
	inv := New("gpupool", nil, false)
	inv.UpdateNode(&corev1.Node{Status: corev1.NodeStatus{Capacity: has, Allocatable: has}}, false)
	for _, c := range []struct {
		gpus           string
		gibPerGPU      int64
		request, limit string
	}{{"1", 10, "96Gi", "98Gi"}, {"1", 300, "96Gi", "302Gi"}, {"2", 300, "192Gi", "602Gi"}, {"4", 300, "384Gi", "1Ti"}} {
		r := corev1.ResourceRequirements{Limits: corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse(c.gpus)}}
		inv.ReserveMemory(&r, "", c.gibPerGPU<<10)
		if r.Requests.Memory().String() != c.request || r.Limits.Memory().String() != c.limit {
			t.Errorf("%+v: got a request of %s and a limit of %s", c, r.Requests.Memory(), r.Limits.Memory())
		}
	}
}
