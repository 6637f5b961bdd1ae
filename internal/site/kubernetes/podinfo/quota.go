package podinfo

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// WithSmallDefaults returns resources with a little CPU and memory where it has none, as a ResourceQuota may require.
func WithSmallDefaults(resources corev1.ResourceList) corev1.ResourceList {
	out := Quantities(10, 32)
	maps.Copy(out, resources)
	return out
}

// AddMissingRequests gives each container a request of CPU and of memory, unless it has one or a limit that implies one.
// It reports whether any was missing.
func AddMissingRequests(p *corev1.Pod) (added bool) {
	for _, containers := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for i := range containers {
			r := &containers[i].Resources
			requests := WithSmallDefaults(r.Requests)
			for name := range r.Limits { // map order is irrelevant: the iterations are independent
				if _, explicit := r.Requests[name]; !explicit {
					delete(requests, name)
				}
			}
			if len(requests) > len(r.Requests) {
				r.Requests, added = requests, true
			}
		}
	}
	return added
}

// QuotaCountsPods reports whether pods use up an entry of a ResourceQuota. The names are those of podComputeUsageHelper in
// Kubernetes' pkg/quota/v1/evaluator/core/pods.go.
func QuotaCountsPods(name corev1.ResourceName) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(string(name), prefix) }
	return slices.Contains([]corev1.ResourceName{"pods", "count/pods", "cpu", "memory", "ephemeral-storage"}, name) ||
		name != corev1.ResourceRequestsStorage && slices.ContainsFunc([]string{"requests.", "limits.", "hugepages-"}, hasPrefix)
}
