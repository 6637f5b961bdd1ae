package inventory

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// PlaceholderFor returns a pod with the requests of p that fits only on a new node, and so makes a
// cluster autoscaler add one.
func (inv *Inventory) PlaceholderFor(p *corev1.Pod, installation string) *corev1.Pod {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	old := []string{""}
	for _, name := range slices.Sorted(maps.Keys(inv.byName)) {
		if n := inv.byName[name]; len(n.host.GPUs) > 0 && n.Labels[corev1.LabelHostname] != "" {
			old = append(old, n.Labels[corev1.LabelHostname])
		}
	}
	where := &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{}}}
	if required := podinfo.RequiredNodeAffinity(p); required != nil {
		where = required.DeepCopy()
	}
	inv.volumes.narrow(where, p)
	for i := range where.NodeSelectorTerms {
		t := &where.NodeSelectorTerms[i]
		t.MatchExpressions = append(t.MatchExpressions, corev1.NodeSelectorRequirement{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpNotIn, Values: old})
	}
	atOnce, no := int64(0), false
	placeholder := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: podinfo.PlaceholderPrefix + string(p.UID), Namespace: inv.namespace, Labels: map[string]string{podinfo.LabelPlaceholder: installation}},
		Spec: corev1.PodSpec{
			NodeSelector: p.Spec.NodeSelector, Tolerations: inv.WithTolerations(p.Spec.Tolerations), TerminationGracePeriodSeconds: &atOnce, AutomountServiceAccountToken: &no, PriorityClassName: podinfo.PlaceholderClass,
			Affinity: &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{RequiredDuringSchedulingIgnoredDuringExecution: where}},
		},
	}
	like := p.Spec.DeepCopy()
	placeholder.Spec.InitContainers, placeholder.Spec.Containers = like.InitContainers, like.Containers
	for _, all := range [][]corev1.Container{like.InitContainers, like.Containers} {
		for i, k := range all {
			k.Resources.Claims = nil // podinfo.WithGPUs has turned claimed GPUs into limits.
			all[i] = corev1.Container{Name: k.Name, Image: podinfo.PlaceholderImage, Resources: k.Resources, RestartPolicy: k.RestartPolicy}
		}
	}
	return placeholder
}
