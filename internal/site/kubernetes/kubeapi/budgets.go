package kubeapi

import (
	"context"
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// Budget is a PodDisruptionBudget.
type Budget struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		Selector                   *metav1.LabelSelector
		UnhealthyPodEvictionPolicy string
	}
	Status struct {
		ObservedGeneration                                 int64
		DisruptionsAllowed, CurrentHealthy, DesiredHealthy int
	}
}

// The rules below are those of Create in Kubernetes' pkg/registry/core/pod/storage/eviction.go.

// Selects reports whether the API server consults the budget before it evicts a pod. It refuses to evict one that several
// budgets select.
func (b *Budget) Selects(p *corev1.Pod) bool {
	ignoresBudgets := p.Status.Phase == corev1.PodPending || podinfo.IsTerminal(p) || p.DeletionTimestamp != nil
	return !ignoresBudgets && p.Namespace == b.Metadata.Namespace && podinfo.Selects(b.Spec.Selector, p.Labels)
}

// Covers reports whether the eviction of a pod needs one of the budget's allowed disruptions.
func (b *Budget) Covers(p *corev1.Pod) bool {
	isReady := slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
	isHealthy := b.Status.DesiredHealthy > 0 && b.Status.CurrentHealthy >= b.Status.DesiredHealthy
	letsUnreadyGo := isHealthy || b.Spec.UnhealthyPodEvictionPolicy == "AlwaysAllow"
	return b.Selects(p) && (isReady || !letsUnreadyGo)
}

// Allowed is how many of the pods that it covers may be evicted now.
func (b *Budget) Allowed() int {
	if b.Status.ObservedGeneration < b.Metadata.Generation {
		return 0
	}
	return b.Status.DisruptionsAllowed
}

// Reference names the budget as the object of an event.
func (b *Budget) Reference() corev1.ObjectReference {
	m := &b.Metadata
	return corev1.ObjectReference{APIVersion: "policy/v1", Kind: "PodDisruptionBudget", Namespace: m.Namespace, Name: m.Name, UID: m.UID}
}

// ListBudgets reads the budgets of one namespace or, with "", of all, from the API server's cache.
func (c *Client) ListBudgets(ctx context.Context, namespace string) ([]Budget, error) {
	if namespace != "" {
		namespace = "namespaces/" + namespace + "/"
	}
	var list struct{ Items []Budget }
	text, err := c.GetJSON(ctx, "/apis/policy/v1/"+namespace+"poddisruptionbudgets?resourceVersion=0")
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	return list.Items, err
}
