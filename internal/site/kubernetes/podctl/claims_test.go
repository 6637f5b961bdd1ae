package podctl

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// TestLateWatch: what was allocated while the watch of claims was broken is not given again.
func TestLateWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, on := inventory.New("", nil, true), "n"
		device := resourcev1.Device{Name: "gpu-0", Attributes: map[resourcev1.QualifiedName]resourcev1.DeviceAttribute{
			"type": {StringValue: new("gpu")}, "uuid": {StringValue: new("gpu-0")}, "productName": {StringValue: new("NVIDIA H100 80GB HBM3")},
		}}
		nodes.UpdateResourceSlice(&resourcev1.ResourceSlice{Spec: resourcev1.ResourceSliceSpec{
			Driver: podinfo.ClassGPU, NodeName: &on, Pool: resourcev1.ResourcePool{Name: on, ResourceSliceCount: 1}, Devices: []resourcev1.Device{device},
		}}, false)
		mine := &resourcev1.ResourceClaim{ObjectMeta: metav1.ObjectMeta{Name: "mine", ResourceVersion: "10"}}
		theirs := &resourcev1.ResourceClaim{ObjectMeta: metav1.ObjectMeta{Name: "theirs", ResourceVersion: "9"}}
		theirs.Status.Allocation = &resourcev1.AllocationResult{}
		theirs.Status.Allocation.Devices.Results = []resourcev1.DeviceRequestAllocationResult{{Driver: podinfo.ClassGPU, Pool: "n", Device: "gpu-0"}}
		time.AfterFunc(20*time.Second, func() {
			nodes.UpdateResourceClaim(theirs, false)
			nodes.UpdateResourceClaim(mine, false)
		})
		if _, err := NewBinder(nil, nodes, "", nil).allocateChecked(t.Context(), mine, &corev1.Pod{}, "n", []string{"gpu-0"}); err == nil || !strings.Contains(err.Error(), "theirs") {
			t.Errorf("device allocated to another claim: got %v", err)
		}
	})
}

// TestForgedClaim: a tenant who makes a pod's claim beforehand gets no more than it waited for.
func TestForgedClaim(t *testing.T) {
	for count, taken := range map[int]bool{1: true, 8: false} {
		a := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if r.Method == http.MethodPost {
				w.WriteHeader(http.StatusConflict)
				return
			}
			fmt.Fprintf(w, `{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "spec": {"devices": {"requests": [
				{"name": "gpu", "exactly": {"deviceClassName": "gpu.nvidia.com", "allocationMode": "ExactCount", "count": %d}}]}}}`, count)
		})
		of, _ := ParseDeferredClaim(deferredTemplatePrefix + "1.gpu")
		if _, err := createClaim(t.Context(), a, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "a"}}, 0, of); (err == nil) != taken {
			t.Errorf("existing claim for %d GPUs: got %v", count, err)
		}
	}
}
