package podinfo

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestAddMissingRequests(t *testing.T) {
	p := &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Resources: corev1.ResourceRequirements{Limits: Quantities(4000, 0)}}}}}
	first, second := AddMissingRequests(p), AddMissingRequests(p)
	if requests := p.Spec.Containers[0].Resources.Requests; !first || second || len(requests) != 1 || requests.Memory().IsZero() {
		t.Errorf("got %t, %t and %v; want only memory added, once, since the limit implies the CPUs", first, second, requests)
	}
}
