package inventory

import (
	corev1 "k8s.io/api/core/v1"
	apiresource "k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/component-helpers/resource"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// PlaceholderFor returns a pod with the same node requirements as p, to make a cluster autoscaler add a node. No
// scheduler binds the placeholder. It meets the restricted Pod Security Standard.
func (inv *Inventory) PlaceholderFor(p *corev1.Pod, installation string) *corev1.Pod {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	selector := podinfo.RequiredNodeAffinity(p).DeepCopy()
	if selector == nil {
		selector = &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{}}}
	}
	inv.volumes.narrow(selector, p)
	if len(selector.NodeSelectorTerms) == 1 && selector.NodeSelectorTerms[0].Size() == 0 { // An empty term matches no node.
		selector = nil
	}
	requests := resource.PodRequests(p, resource.PodResourcesOptions{})
	// PodRequests omits the GPUs that p requests through DRA ResourceClaims.
	for r, n := range podinfo.GPUsOf(p) { // map order is irrelevant: the iterations are independent
		requests[r] = *apiresource.NewQuantity(int64(n), apiresource.DecimalSI)
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name:      podinfo.PlaceholderPrefix + string(p.UID),
			Namespace: inv.namespace,
			Labels:    map[string]string{podinfo.LabelPlaceholder: installation},
		},
		Spec: corev1.PodSpec{
			SchedulerName: podinfo.PlaceholderScheduler,
			NodeSelector:  p.Spec.NodeSelector,
			Tolerations:   inv.WithTolerations(p.Spec.Tolerations),
			Affinity:      &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{RequiredDuringSchedulingIgnoredDuringExecution: selector}},
			Containers: []corev1.Container{{
				Name: podinfo.ContainerName, Image: podinfo.PlaceholderImage, Resources: corev1.ResourceRequirements{Limits: podinfo.WithSmallDefaults(requests)},
				SecurityContext: &corev1.SecurityContext{
					RunAsNonRoot: new(true), AllowPrivilegeEscalation: new(false),
					Capabilities:   &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
					SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
				},
			}},
		},
	}
}

// Namespace is where placeholders are created.
func (inv *Inventory) Namespace() string { return inv.namespace }
