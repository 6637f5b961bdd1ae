package inventory

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A tainted node is cordoned for the engine unless one of the managed pods tolerates its taints. The other pods'
// requests leave it out. A node that is cordoned or reports a condition stays cordoned, and pods keep waiting for it.

// whyUnschedulable returns the reason that no managed pod can be placed on a node, or "".
func (inv *Inventory) whyUnschedulable(n *corev1.Node) string {
	why := inv.whyRepelled(n, nil)
	if why == "" || n.Spec.Unschedulable {
		return why
	}
	for _, tolerations := range inv.tolerant { // order: any one is enough
		if inv.whyRepelled(n, tolerations) == "" {
			return ""
		}
	}
	return why
}

// whyRepelled returns the cordon or taint that keeps a pod with these tolerations off a node, or "".
func (inv *Inventory) whyRepelled(n *corev1.Node, tolerations []corev1.Toleration) string {
	if n.Spec.Unschedulable {
		return "the node is cordoned (kubectl uncordon " + n.Name + ")"
	}
	for _, t := range n.Spec.Taints {
		if isCondition(t.Key) && !inv.tolerates(nil, t) {
			return "the node has the taint " + t.ToString()
		}
		if !inv.tolerates(tolerations, t) {
			return "the node has the taint " + t.ToString() + ", which is not in kubernetes.tolerate or in a pod's tolerations"
		}
	}
	return ""
}

// isExcluded reports whether a pod's request leaves a node out for its taints. That includes a cordoned node on which
// the pod may run, as a DaemonSet's may: if no other is left, kube-scheduler places it.
func (inv *Inventory) isExcluded(n *corev1.Node, tolerations []corev1.Toleration) bool {
	cordon := corev1.Taint{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule}
	return n.Spec.Unschedulable && inv.tolerates(tolerations, cordon) ||
		slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool { return !isCondition(t.Key) && !inv.tolerates(tolerations, t) })
}

func isCondition(taintKey string) bool { return strings.HasPrefix(taintKey, "node.kubernetes.io/") }

func (inv *Inventory) tolerates(tolerations []corev1.Toleration, t corev1.Taint) bool {
	return t.Effect == corev1.TaintEffectPreferNoSchedule || slices.ContainsFunc(inv.WithTolerations(tolerations), func(x corev1.Toleration) bool {
		return (x.Effect == "" || x.Effect == t.Effect) && (x.Key == "" || x.Key == t.Key) && (x.Operator == corev1.TolerationOpExists || x.Value == t.Value)
	})
}

// isOwnToleration reports whether a toleration goes beyond the defaults of managed pods.
func (inv *Inventory) isOwnToleration(x corev1.Toleration) bool {
	return !isCondition(x.Key) && !inv.tolerates(nil, corev1.Taint{Key: x.Key})
}

// ToleratesMore reports whether taints are tolerated beyond those for which the gate adds tolerations.
func (inv *Inventory) ToleratesMore() bool { return len(inv.tolerate) > 0 }

// WithTolerations adds tolerations for the taints that keep other pods off the pool's nodes.
func (inv *Inventory) WithTolerations(has []corev1.Toleration) []corev1.Toleration {
	for _, key := range append([]string{string(podinfo.ResourceGPU), podinfo.LabelManaged}, inv.tolerate...) {
		if t := (corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists}); key != "" && !slices.Contains(has, t) {
			has = append(slices.Clip(has), t)
		}
	}
	return has
}
