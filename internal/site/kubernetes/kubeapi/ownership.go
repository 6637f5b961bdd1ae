package kubeapi

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// The pods that gpupool creates in its namespace must go on helm uninstall, which does not delete that namespace. So they
// are owned by objects of the chart. Kubernetes deletes a pod once all its owners are gone. There are two, the
// ServiceAccount and the webhook's configuration, so that to recreate either ends no task.

const (
	ownName     = "gpupool" // of the namespace and the ServiceAccount
	kindAccount = "ServiceAccount"
	kindGate    = "MutatingWebhookConfiguration"
)

// Account reads gpupool's ServiceAccount.
func (c *Client) Account(ctx context.Context) (*corev1.ServiceAccount, error) {
	var account corev1.ServiceAccount
	return &account, c.Get().Namespace(ownName).Resource("serviceaccounts").Name(ownName).Do(ctx).Into(&account)
}

// Installation is the owners of gpupool's own pods. The first is the ServiceAccount.
type Installation []metav1.OwnerReference

// ReadInstallation returns the owners that exist. Do not cache them, since a pod with only stale owners is deleted at once.
func (c *Client) ReadInstallation(ctx context.Context) (Installation, error) {
	account, err := c.Account(ctx)
	if err != nil { // A server outside the cluster may have another account.
		return nil, IgnoreStatus(err, http.StatusNotFound, http.StatusForbidden)
	}
	owners := Installation{{APIVersion: "v1", Kind: kindAccount, Name: account.Name, UID: account.UID}}
	var gate metav1.PartialObjectMetadata
	if text, err := c.GetJSON(ctx, PodWebhooks); err == nil && json.Unmarshal(text, &gate) == nil && gate.UID != "" {
		owners = append(owners, metav1.OwnerReference{APIVersion: gate.APIVersion, Kind: kindGate, Name: gate.Name, UID: gate.UID})
	}
	return owners, nil
}

// ownersOf returns a pod's owners, with these in place of any earlier ones of their kinds.
func (all Installation) ownersOf(p *corev1.Pod) []metav1.OwnerReference {
	ours := slices.Clone(all)
	// The gateway replaces these pods, and kubectl drain refuses those without a controller.
	ours[0].Controller = new(p.Labels[podinfo.LabelWorker]+p.Labels[podinfo.LabelPrepares] != "")
	return append(slices.DeleteFunc(slices.Clone(p.OwnerReferences), isOfInstallation), ours...)
}

func isOfInstallation(o metav1.OwnerReference) bool {
	return o.Kind == kindAccount || o.Kind == kindGate
}

// ownedByInstallation returns a pod with its owners, if it is in gpupool's namespace.
func (c *Client) ownedByInstallation(ctx context.Context, p *corev1.Pod) (*corev1.Pod, error) {
	if p.Namespace != ownName {
		return p, nil
	}
	owners, err := c.ReadInstallation(ctx)
	if len(owners) > 0 {
		p = p.DeepCopy()
		p.OwnerReferences = owners.ownersOf(p)
	}
	return p, err
}

// HasOneOwnerLeft reports whether a pod of gpupool's own has lost an owner, or is from a release that set only one.
func HasOneOwnerLeft(p *corev1.Pod) bool {
	first := slices.IndexFunc(p.OwnerReferences, isOfInstallation)
	return p.Namespace == ownName && first >= 0 && !slices.ContainsFunc(p.OwnerReferences[first+1:], isOfInstallation)
}

// RestoreOwners gives a pod both of its owners. It does nothing unless both exist.
func (c *Client) RestoreOwners(ctx context.Context, p *corev1.Pod, owners Installation) error {
	if len(owners) < 2 {
		return nil
	}
	body, err := json.Marshal(MergePatch{"metadata": MergePatch{"uid": p.UID, "ownerReferences": owners.ownersOf(p)}})
	if err != nil {
		return err
	}
	err = c.Patch(types.MergePatchType).Namespace(p.Namespace).Resource("pods").Name(p.Name).Body(body).Do(ctx).Error()
	return IgnoreStatus(err, http.StatusNotFound)
}
