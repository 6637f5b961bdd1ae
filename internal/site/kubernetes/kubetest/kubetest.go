// Package kubetest has the nodes, pods and API server stubs that the unit tests of the Kubernetes packages
// share. Only tests import it.
package kubetest

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// Node returns a node with 8 GPUs and 64 CPUs.
func Node(name, zone string) *corev1.Node {
	capacity := Resources(map[corev1.ResourceName]int64{podinfo.ResourceGPU: 8, corev1.ResourceCPU: 64})
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"zone": zone}},
		Status:     corev1.NodeStatus{Capacity: capacity, Allocatable: capacity},
	}
}

// Pod returns a pod that requests GPUs and CPUs.
func Pod(uid types.UID, gpus, cpus int64) *corev1.Pod {
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: uid}}
	p.Spec.Containers = []corev1.Container{{Resources: corev1.ResourceRequirements{Requests: podinfo.Quantities(1000*cpus, 0)}}}
	if gpus > 0 {
		p.Spec.Containers[0].Resources.Limits = Resources(map[corev1.ResourceName]int64{podinfo.ResourceGPU: gpus})
	}
	return p
}

// Must ends a test if there is an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Resources converts counts to quantities.
func Resources(counts map[corev1.ResourceName]int64) corev1.ResourceList {
	out := corev1.ResourceList{}
	for r, n := range counts {
		out[r] = *resource.NewQuantity(n, resource.DecimalSI)
	}
	return out
}

// NewClient returns a client of a fake API server that is served by f. If f is nil, the test must set the client's
// transport.
func NewClient(t *testing.T, f http.HandlerFunc) *kubeapi.Client {
	t.Helper()
	a, _, err := kubeapi.Connect(Kubeconfig(t, f))
	Must(t, err)
	return a
}

// Kubeconfig starts a fake API server that is served by f, and returns the path of a kubeconfig file for it.
func Kubeconfig(t *testing.T, f http.HandlerFunc) string {
	t.Helper()
	url := "http://127.0.0.1:1"
	if f != nil {
		s := httptest.NewServer(f)
		t.Cleanup(s.Close)
		url = s.URL
	}
	file := filepath.Join(t.TempDir(), "kubeconfig")
	Must(t, os.WriteFile(file, []byte(`{"clusters": [{"name": "old", "cluster": {"server": "`+url+`"}}],
		"contexts": [{"name": "old", "context": {"cluster": "old"}}], "current-context": "old"}`), 0o600))
	return file
}
