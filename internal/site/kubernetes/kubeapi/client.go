// Package kubeapi is gpupool's client of the Kubernetes API server. It knows only the types that gpupool uses, and
// says which failed calls are worth a retry.
package kubeapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// Client is a REST client for the core, resource and storage API groups. client-go's clientset
// knows all groups, and is ten times as large (docs/adr/018-kubernetes.md).
type Client struct {
	*rest.RESTClient
	DRA        *rest.RESTClient // for resource.k8s.io
	Storage    *rest.RESTClient // for storage.k8s.io
	Config     *rest.Config
	Parameters runtime.ParameterCodec

	refused *atomic.Bool // see CredentialsRefused
}

// The client's rate limit. Each pod takes two calls, so a lower one would cap placement below kube-scheduler's rate.
// The API server protects itself with priority and fairness.
const (
	callsPerSecond = 1000
	callBurst      = 2000
)

// Connect returns a client and its default namespace. It finds the cluster as kubectl does: by the given file, else
// $KUBECONFIG or ~/.kube/config, or inside a pod by the service account.
func Connect(kubeconfig string) (*Client, string, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	loaded := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &clientcmd.ConfigOverrides{})
	c, err := loaded.ClientConfig()
	if err != nil {
		return nil, "", fmt.Errorf("no Kubernetes cluster is configured: %w; give --kubeconfig FILE, or run gpupool in the cluster (docs/kubernetes.md)", err)
	}
	namespace, _, err := loaded.Namespace()
	if err != nil {
		return nil, "", err
	}
	scheme := runtime.NewScheme()
	if err := errors.Join(corev1.AddToScheme(scheme), resourcev1.AddToScheme(scheme), storagev1.AddToScheme(scheme)); err != nil {
		return nil, "", err
	}
	c = rest.CopyConfig(c)
	c.QPS = callsPerSecond
	c.Burst = callBurst
	c.UserAgent = "gpupool"
	c.APIPath, c.GroupVersion = "/api", &corev1.SchemeGroupVersion
	c.ContentType = runtime.ContentTypeProtobuf
	c.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	c.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	refused := &atomic.Bool{}
	c.Wrap(func(next http.RoundTripper) http.RoundTripper { return refusalRecorder{next, refused} })
	client, err := rest.RESTClientFor(c)
	if err != nil {
		return nil, "", err
	}
	groupConfig := rest.CopyConfig(c)
	groupConfig.APIPath, groupConfig.GroupVersion = "/apis", &resourcev1.SchemeGroupVersion
	dra, err := rest.RESTClientFor(groupConfig)
	if err != nil {
		return nil, "", err
	}
	groupConfig.GroupVersion = &storagev1.SchemeGroupVersion
	storage, err := rest.RESTClientFor(groupConfig)
	return &Client{client, dra, storage, c, runtime.NewParameterCodec(scheme), refused}, namespace, err
}

// GetJSON reads any path of the API server.
func (c *Client) GetJSON(ctx context.Context, path string) ([]byte, error) {
	return c.Get().RequestURI(path).SetHeader("Accept", runtime.ContentTypeJSON).DoRaw(ctx)
}

// CreatePod creates a pod, or returns the existing one of that name.
func (c *Client) CreatePod(ctx context.Context, p *corev1.Pod) (*corev1.Pod, error) {
	p, err := c.ownedByInstallation(ctx, p)
	var created corev1.Pod
	if err != nil {
		return &created, err
	}
	err = c.Post().Namespace(p.Namespace).Resource("pods").Body(p).Do(ctx).Into(&created)
	if apierrors.IsAlreadyExists(err) {
		return c.GetPod(ctx, p.Namespace, p.Name)
	}
	return &created, err
}

// DeletePod deletes a pod with a grace period. It is no error if the pod is gone, or has been
// replaced.
func (c *Client) DeletePod(ctx context.Context, p *corev1.Pod, seconds int64) error {
	o := metav1.DeleteOptions{GracePeriodSeconds: &seconds}
	if p.UID != "" {
		o.Preconditions = &metav1.Preconditions{UID: &p.UID}
	}
	err := c.PodRequest(http.MethodDelete, p).Body(&o).Do(ctx).Error()
	return IgnoreStatus(err, http.StatusNotFound, http.StatusConflict)
}

// GetPod reads a pod.
func (c *Client) GetPod(ctx context.Context, namespace, name string) (*corev1.Pod, error) {
	var p corev1.Pod
	return &p, c.Get().Namespace(namespace).Resource("pods").Name(name).Do(ctx).Into(&p)
}

// PatchPod applies a strategic merge patch to a pod, or to one of its subresources.
func (c *Client) PatchPod(ctx context.Context, p *corev1.Pod, patch MergePatch, subresource ...string) error {
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return c.Patch(types.StrategicMergePatchType).Namespace(p.Namespace).Resource("pods").Name(p.Name).SubResource(subresource...).Body(body).Do(ctx).Error()
}

// PatchPodStatus patches the status of a pod. It fails if another pod has taken its name.
func (c *Client) PatchPodStatus(ctx context.Context, p *corev1.Pod, status MergePatch) error {
	return c.PatchPod(ctx, p, MergePatch{"metadata": MergePatch{"uid": p.UID}, "status": status}, "status")
}

// StatusCode returns the HTTP status of an API error, or 0.
func StatusCode(err error) int32 {
	var s apierrors.APIStatus
	if errors.As(err, &s) {
		return s.Status().Code
	}
	return 0
}

// HasStatus reports whether an API error has one of these HTTP statuses.
func HasStatus(err error, codes ...int32) bool { return slices.Contains(codes, StatusCode(err)) }

// RightsRemedy restores the RBAC rules and the PriorityClass that the server needs, however it was installed.
const RightsRemedy = "run helm upgrade with this release's chart or, without Helm, apply its deploy/kubernetes/rights.yaml"

// WithRightsRemedy adds RightsRemedy to the refusal of a call that rights.yaml allows. It returns any other error as it is.
func WithRightsRemedy(err error) error {
	if apierrors.IsForbidden(err) {
		return fmt.Errorf("%w: %s", err, RightsRemedy)
	}
	return err
}

// IgnoreStatus returns nil in place of an API error with one of these HTTP statuses.
func IgnoreStatus(err error, codes ...int32) error {
	if HasStatus(err, codes...) {
		return nil
	}
	return err
}

// AdmissionAPI is the path of webhooks and admission policies.
const AdmissionAPI = "/apis/admissionregistration.k8s.io/v1"

// The API paths of the webhook configurations in gate.yaml.
const (
	PodWebhooks  = AdmissionAPI + "/mutatingwebhookconfigurations/zz-gpupool"
	JobWebhooks  = AdmissionAPI + "/mutatingwebhookconfigurations/gpupool-jobs"
	ProbeWebhook = AdmissionAPI + "/validatingwebhookconfigurations/gpupool-probe"
)

// PolicyBinding is the API path of the admission policy binding that gates pods instead of the webhook, in clusters
// that support it.
const PolicyBinding = AdmissionAPI + "/mutatingadmissionpolicybindings/gpupool"

// GateRemoved reports whether new pods no longer get gpupool's scheduling gate, because neither the webhook nor the
// admission policy is installed. On any error other than "not found" it returns false, so that pods stay gated.
func (c *Client) GateRemoved(ctx context.Context) bool {
	for _, path := range []string{PodWebhooks, PolicyBinding} {
		_, err := c.GetJSON(ctx, path)
		if !apierrors.IsNotFound(err) {
			return false
		}
	}
	return true
}

// PodRequest begins a request to a pod, or to one of its subresources.
func (c *Client) PodRequest(method string, p *corev1.Pod, subresource ...string) *rest.Request {
	return c.Verb(method).Namespace(p.Namespace).Resource("pods").Name(p.Name).SubResource(subresource...)
}

// ListPods returns the pods of a namespace that match a label selector.
func (c *Client) ListPods(ctx context.Context, namespace, selector string) ([]corev1.Pod, error) {
	var l corev1.PodList
	err := c.Get().Namespace(namespace).Resource("pods").Param("labelSelector", selector).Do(ctx).Into(&l)
	return l.Items, err
}
