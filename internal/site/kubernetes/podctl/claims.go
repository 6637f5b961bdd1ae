package podctl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// kube-scheduler takes the first device that fits, and no selector can name the placement of a MIG
// instance. So gpupool allocates a pod's claims itself, before kube-scheduler sees the pod
// (docs/adr/018-kubernetes.md). Every step is idempotent.

// lateTemplate is the prefix of ResourceClaimTemplates that never exist, such as
// held-by-gpupool.2.gpu or held-by-gpupool.1.mig-1g.10gb. The webhook puts one in place of a limit,
// and gpupool creates the claim later.
const lateTemplate = "held-by-gpupool."

const vendor = "nvidia.com/"

// LateClaim returns the claim that such a template's name stands for.
func LateClaim(template string) (of resourcev1.DeviceClaim, is bool) {
	rest, is := strings.CutPrefix(template, lateTemplate)
	count, what, _ := strings.Cut(rest, ".")
	x := &resourcev1.ExactDeviceRequest{DeviceClassName: podinfo.ClassGPU, AllocationMode: resourcev1.DeviceAllocationModeExactCount, Count: podinfo.ParseCount(count)}
	if profile := podinfo.ProfileOf(corev1.ResourceName(vendor + what)); profile != "" {
		expression := fmt.Sprintf("device.attributes[%q].profile == %q", podinfo.ClassGPU, profile)
		x.DeviceClassName, x.Selectors = podinfo.ClassMIG, []resourcev1.DeviceSelector{{CEL: &resourcev1.CELDeviceSelector{Expression: expression}}}
	}
	of.Requests = []resourcev1.DeviceRequest{{Name: "gpu", Exactly: x}}
	return of, is && x.Count > 0
}

// ClaimLate replaces the GPU limit of one of gpupool's own pods with such a template, as the
// webhook does for other pods.
func ClaimLate(p *corev1.Pod) {
	k := &p.Spec.Containers[0].Resources
	r, n := podinfo.GPUsIn(k.Limits).Only()
	template := lateTemplate + strconv.Itoa(n) + "." + strings.TrimPrefix(string(r), vendor)
	delete(k.Limits, r)
	k.Claims = []corev1.ResourceClaim{{Name: "gpupool"}}
	p.Spec.ResourceClaims = []corev1.PodResourceClaim{{Name: "gpupool", ResourceClaimTemplateName: &template}}
}

// Pin allocates the devices that the engine chose to a pod's claims.
func (b *Binder) Pin(ctx context.Context, p *corev1.Pod, s runner.Spec) error {
	if !podinfo.HasClaimTemplate(p) {
		return nil
	}
	ctx, done := context.WithTimeout(ctx, podinfo.BindTimeout)
	defer done()
	devices := b.inventory.ChosenDevices(s)
	err := kubeapi.Retry(ctx, func() error {
		err := b.ensureClaims(ctx, p, s.Host, devices)
		if kubeapi.StatusCode(err) == http.StatusConflict {
			return errors.New("a claim was modified concurrently") // Without a status code, it is retried.
		}
		return err
	})
	if err != nil { // It is not wrapped, or a missing claim would be mistaken for a missing pod.
		return fmt.Errorf("pod %s/%s cannot have its devices: %s", p.Namespace, p.Name, err.Error())
	}
	return nil
}

// ensureClaims creates the claims that a pod lacks, and distributes devices among all its claims.
// Without devices, kube-scheduler chooses them.
func (b *Binder) ensureClaims(ctx context.Context, p *corev1.Pod, node string, devices []string) error {
	var others []string
	for i, named := range p.Spec.ResourceClaims {
		if named.ResourceClaimTemplateName == nil {
			continue
		}
		of, late := LateClaim(*named.ResourceClaimTemplateName)
		if !late {
			others = append(others, named.Name)
			continue
		}
		k, err := createClaim(ctx, b.api, p, i, of)
		if err == nil {
			devices, err = b.allocateChecked(ctx, k, p, node, devices)
		}
		if err == nil { // kube-scheduler learns of the claim only now.
			claim := corev1.PodResourceClaimStatus{Name: named.Name, ResourceClaimName: &k.Name}
			err = b.api.PatchPodStatus(ctx, p, kubeapi.MergePatch{"resourceClaimStatuses": []any{claim}})
		}
		if err != nil {
			return err
		}
	}
	for _, name := range others { // These come last: the claim controller names none while a late one is missing.
		if len(devices) == 0 {
			break
		}
		k, err := claimOf(ctx, b.api, p, name)
		if err == nil {
			devices, err = b.allocateChecked(ctx, k, p, node, devices)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// allocateChecked allocates a claim, and checks before and after that no other claim has its
// devices, since kube-scheduler may race with it. Each check waits until the informer has delivered
// this claim, and so all earlier changes.
func (b *Binder) allocateChecked(ctx context.Context, k *resourcev1.ResourceClaim, p *corev1.Pod, node string, devices []string) (left []string, err error) {
	if len(devices) == 0 {
		return nil, nil
	}
	check := func() error {
		for pause := time.Millisecond; !b.inventory.HasSeen(k); pause = min(2*pause, time.Second) {
			select {
			case <-ctx.Done():
				return errors.New("the cluster does not report which devices are allocated")
			case <-time.After(pause):
			}
		}
		return b.inventory.CheckUnallocated(node, devices, p.UID)
	}
	if err = check(); err == nil {
		left, err = allocate(ctx, b.api, k, p, node, devices)
	}
	if err == nil {
		err = check()
	}
	return left, err
}

func claimRequest(a *kubeapi.Client, verb, namespace string) *rest.Request {
	return a.DRA.Verb(verb).Namespace(namespace).Resource("resourceclaims")
}

// createClaim creates one of a pod's claims, unless it exists. Kubernetes deletes it when the pod
// has ended.
func createClaim(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, i int, of resourcev1.DeviceClaim) (*resourcev1.ResourceClaim, error) {
	k := &resourcev1.ResourceClaim{Spec: resourcev1.ResourceClaimSpec{Devices: of}, ObjectMeta: metav1.ObjectMeta{
		Name: fmt.Sprintf("gpupool-%s-%d", p.UID, i), Finalizers: []string{resourcev1.Finalizer},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: p.Name, UID: p.UID, Controller: new(true)}},
	}}
	var made resourcev1.ResourceClaim
	err := claimRequest(a, http.MethodPost, p.Namespace).Body(k).Do(ctx).Into(&made)
	if kubeapi.StatusCode(err) == http.StatusConflict {
		err = claimRequest(a, http.MethodGet, p.Namespace).Name(k.Name).Do(ctx).Into(&made)
		if err == nil && !reflect.DeepEqual(made.Spec, k.Spec) {
			err = apierrors.NewBadRequest("the existing ResourceClaim " + k.Name + " is for other devices: delete it")
		}
	}
	return &made, err
}

// claimOf reads a claim that Kubernetes creates for a pod from a template.
func claimOf(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, name string) (*resourcev1.ResourceClaim, error) {
	now, err := a.GetPod(ctx, p.Namespace, p.Name)
	if err != nil {
		return nil, err
	}
	for _, s := range now.Status.ResourceClaimStatuses {
		if s.Name == name && s.ResourceClaimName != nil && now.UID == p.UID {
			var k resourcev1.ResourceClaim
			return &k, claimRequest(a, http.MethodGet, p.Namespace).Name(*s.ResourceClaimName).Do(ctx).Into(&k)
		}
	}
	return nil, fmt.Errorf("the cluster has not created its claim %s yet", name)
}

// allocate gives a claim as many of the devices as it requests, and returns the others. A claim
// that also requests something else is left to kube-scheduler.
func allocate(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim, p *corev1.Pod, node string, devices []string) ([]string, error) {
	want := &resourcev1.AllocationResult{
		NodeSelector:        podinfo.AffinityTo(node).NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution,
		AllocationTimestamp: new(metav1.Now()), // Otherwise kube-scheduler tries to add one, and fails.
	}
	left := devices
	for _, r := range k.Spec.Devices.Requests {
		if inventory.ResourceFor(r) == "" || r.Exactly.Count > int64(len(left)) {
			return devices, nil
		}
		for _, d := range left[:r.Exactly.Count] {
			want.Devices.Results = append(want.Devices.Results, resourcev1.DeviceRequestAllocationResult{
				Request: r.Name, Driver: podinfo.ClassGPU, Pool: node, Device: d, Tolerations: r.Exactly.Tolerations,
			})
		}
		left = left[r.Exactly.Count:]
	}
	for _, x := range k.Spec.Devices.Config {
		want.Devices.Config = append(want.Devices.Config, resourcev1.DeviceAllocationConfiguration{
			Source: resourcev1.AllocationConfigSourceClaim, Requests: x.Requests, DeviceConfiguration: x.DeviceConfiguration,
		})
	}
	if has := k.Status.Allocation; has != nil {
		same := func(x, y resourcev1.DeviceRequestAllocationResult) bool {
			return x.Pool == y.Pool && x.Device == y.Device
		}
		if slices.EqualFunc(has.Devices.Results, want.Devices.Results, same) {
			return left, nil
		}
		if err := release(ctx, a, k); err != nil { // The allocation is left from a failed start.
			return nil, err
		}
	}
	if !slices.Contains(k.Finalizers, resourcev1.Finalizer) { // Without it, Kubernetes never deallocates the claim.
		k.Finalizers = append(k.Finalizers, resourcev1.Finalizer)
		if err := updateClaim(ctx, a, k); err != nil {
			return nil, err
		}
	}
	k.Status.Allocation = want
	k.Status.ReservedFor = []resourcev1.ResourceClaimConsumerReference{{Resource: "pods", Name: p.Name, UID: p.UID}}
	return left, updateClaim(ctx, a, k, "status")
}

// updateClaim writes a claim, unless it has changed since it was read.
func updateClaim(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim, parts ...string) error {
	return claimRequest(a, http.MethodPut, k.Namespace).Name(k.Name).SubResource(parts...).Body(k).Do(ctx).Into(k)
}

// release deallocates a claim, if its pod is still gated.
func release(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim) error {
	for _, r := range k.Status.ReservedFor {
		p, err := a.GetPod(ctx, k.Namespace, r.Name)
		if err != nil {
			return err
		}
		if p.UID != r.UID || !podinfo.IsGated(p) {
			return fmt.Errorf("the ResourceClaim %s is in use by pod %s", k.Name, r.Name)
		}
	}
	k.Status = resourcev1.ResourceClaimStatus{}
	return updateClaim(ctx, a, k, "status")
}

// Unpin deallocates the claims of pods that were never ungated, because the server crashed or the
// API server did not respond.
func (b *Binder) Unpin(ctx context.Context, isGated func(types.UID) bool) {
	stale := slices.DeleteFunc(b.inventory.ClaimsOfSinglePods(), func(a inventory.PodClaim) bool { return !isGated(a.Pod) })
	ctx, done := context.WithTimeout(ctx, 5*time.Second)
	defer done()
	for _, a := range stale {
		if _, busy := b.busy.LoadOrStore(a.Pod, true); busy {
			continue
		}
		var k resourcev1.ResourceClaim
		err := claimRequest(b.api, http.MethodGet, a.Namespace).Name(a.Name).Do(ctx).Into(&k)
		if err == nil {
			err = release(ctx, b.api, &k)
		}
		b.busy.Delete(a.Pod)
		b.log.Info("releasing the devices of a pending pod", "claim", a.Namespace+"/"+a.Name, "err", err)
	}
}
