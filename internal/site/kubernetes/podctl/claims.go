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

// The scheduler takes the first device that fits, and no selector can name the place of a MIG
// instance. So the pool allocates a pod's claims itself, before the scheduler sees the pod
// (docs/adr/018-kubernetes.md). Each step may be done twice.

// lateTemplate begins the names of templates that never exist. The gate puts one in the place of a
// limit, and the pool makes the claim: held-by-gpupool.2.gpu, held-by-gpupool.1.mig-1g.10gb.
const lateTemplate = "held-by-gpupool."

const vendor = "nvidia.com/"

// LateClaim is what such a template stands for.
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

// ClaimLate does to a pod of the pool's own what the gate does to those of others.
func ClaimLate(p *corev1.Pod) {
	k := &p.Spec.Containers[0].Resources
	r, n := podinfo.AsksIn(k.Limits).Only()
	template := lateTemplate + strconv.Itoa(n) + "." + strings.TrimPrefix(string(r), vendor)
	delete(k.Limits, r)
	k.Claims = []corev1.ResourceClaim{{Name: "gpupool"}}
	p.Spec.ResourceClaims = []corev1.PodResourceClaim{{Name: "gpupool", ResourceClaimTemplateName: &template}}
}

// Pin gives a pod's claims the devices that the pool chose for it.
func (b *Binder) Pin(ctx context.Context, p *corev1.Pod, s runner.Spec) error {
	if !podinfo.HasClaimTemplate(p) {
		return nil
	}
	ctx, done := context.WithTimeout(ctx, podinfo.BindWait)
	defer done()
	devices := b.inventory.Chosen(s)
	err := kubeapi.Retry(ctx, func() error {
		err := b.provide(ctx, p, s.Host, devices)
		if kubeapi.StatusCode(err) == http.StatusConflict {
			return errors.New("a claim was modified concurrently") // that is tried again
		}
		return err
	})
	if err != nil { // not wrapped: a claim that is gone must not be taken for a pod that is
		return fmt.Errorf("pod %s/%s cannot have its devices: %s", p.Namespace, p.Name, err.Error())
	}
	return nil
}

// provide makes the claims that a pod lacks, and deals devices out to all that it has. Without
// devices the scheduler chooses them.
func (b *Binder) provide(ctx context.Context, p *corev1.Pod, node string, devices []string) error {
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
		k, err := makeClaim(ctx, b.api, p, i, of)
		if err == nil {
			devices, err = b.deal(ctx, k, p, node, devices)
		}
		if err == nil { // only now the scheduler learns of it
			const status = `{"metadata":{"uid":%q},"status":{"resourceClaimStatuses":[{"name":%q,"resourceClaimName":%q}]}}`
			err = b.api.PatchPod(ctx, p, fmt.Appendf(nil, status, p.UID, named.Name, k.Name), "status")
		}
		if err != nil {
			return err
		}
	}
	for _, name := range others { // last: the cluster names none of them while a late one is missing
		if len(devices) == 0 {
			break
		}
		k, err := claimOf(ctx, b.api, p, name)
		if err == nil {
			devices, err = b.deal(ctx, k, p, node, devices)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deal allocates a claim, and looks before and after that nobody else has its devices: the scheduler
// may be as quick. Each look waits until the watch has told of the claim, and so of all before it.
func (b *Binder) deal(ctx context.Context, k *resourcev1.ResourceClaim, p *corev1.Pod, node string, devices []string) (left []string, err error) {
	if len(devices) == 0 {
		return nil, nil
	}
	look := func() error {
		for pause := time.Millisecond; !b.inventory.HasSeen(k); pause = min(2*pause, time.Second) {
			select {
			case <-ctx.Done():
				return errors.New("the cluster does not report which devices are allocated")
			case <-time.After(pause):
			}
		}
		return b.inventory.Vacant(node, devices, p.UID)
	}
	if err = look(); err == nil {
		left, err = allocate(ctx, b.api, k, p, node, devices)
	}
	if err == nil {
		err = look()
	}
	return left, err
}

func claims(a *kubeapi.Client, verb, namespace string) *rest.Request {
	return a.DRA.Verb(verb).Namespace(namespace).Resource("resourceclaims")
}

// makeClaim makes one of a pod's claims, once. The cluster removes it when the pod has ended.
func makeClaim(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, i int, of resourcev1.DeviceClaim) (*resourcev1.ResourceClaim, error) {
	k := &resourcev1.ResourceClaim{Spec: resourcev1.ResourceClaimSpec{Devices: of}, ObjectMeta: metav1.ObjectMeta{
		Name: fmt.Sprintf("gpupool-%s-%d", p.UID, i), Finalizers: []string{resourcev1.Finalizer},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: p.Name, UID: p.UID, Controller: new(true)}},
	}}
	var made resourcev1.ResourceClaim
	err := claims(a, http.MethodPost, p.Namespace).Body(k).Do(ctx).Into(&made)
	if kubeapi.StatusCode(err) == http.StatusConflict {
		err = claims(a, http.MethodGet, p.Namespace).Name(k.Name).Do(ctx).Into(&made)
		if err == nil && !reflect.DeepEqual(made.Spec, k.Spec) {
			err = apierrors.NewBadRequest("the existing ResourceClaim " + k.Name + " is for other devices: delete it")
		}
	}
	return &made, err
}

// claimOf reads a claim that the cluster makes for a pod from a template.
func claimOf(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, name string) (*resourcev1.ResourceClaim, error) {
	var now corev1.Pod
	if err := a.Get().Namespace(p.Namespace).Resource("pods").Name(p.Name).Do(ctx).Into(&now); err != nil {
		return nil, err
	}
	for _, s := range now.Status.ResourceClaimStatuses {
		if s.Name == name && s.ResourceClaimName != nil && now.UID == p.UID {
			var k resourcev1.ResourceClaim
			return &k, claims(a, http.MethodGet, p.Namespace).Name(*s.ResourceClaimName).Do(ctx).Into(&k)
		}
	}
	return nil, fmt.Errorf("the cluster has not created its claim %s yet", name)
}

// allocate gives a claim as many of the devices as it asks for, and returns the others. A claim
// that is for something else too is left to the scheduler.
func allocate(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim, p *corev1.Pod, node string, devices []string) ([]string, error) {
	want := &resourcev1.AllocationResult{
		NodeSelector:        podinfo.OnNode(node).NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution,
		AllocationTimestamp: new(metav1.Now()), // else the scheduler adds one, and is refused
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
		if err := release(ctx, a, k); err != nil { // it is of a start that failed
			return nil, err
		}
	}
	if !slices.Contains(k.Finalizers, resourcev1.Finalizer) { // only with it the cluster takes the devices back
		k.Finalizers = append(k.Finalizers, resourcev1.Finalizer)
		if err := put(ctx, a, k); err != nil {
			return nil, err
		}
	}
	k.Status.Allocation = want
	k.Status.ReservedFor = []resourcev1.ResourceClaimConsumerReference{{Resource: "pods", Name: p.Name, UID: p.UID}}
	return left, put(ctx, a, k, "status")
}

// put writes a claim, unless it has changed since it was read.
func put(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim, parts ...string) error {
	return claims(a, http.MethodPut, k.Namespace).Name(k.Name).SubResource(parts...).Body(k).Do(ctx).Into(k)
}

// release takes a claim's devices away, if the pod that it is for is still at the gate.
func release(ctx context.Context, a *kubeapi.Client, k *resourcev1.ResourceClaim) error {
	for _, r := range k.Status.ReservedFor {
		var p corev1.Pod
		if err := a.Get().Namespace(k.Namespace).Resource("pods").Name(r.Name).Do(ctx).Into(&p); err != nil {
			return err
		}
		if p.UID != r.UID || !podinfo.IsGated(&p) {
			return fmt.Errorf("the ResourceClaim %s is in use by pod %s", k.Name, r.Name)
		}
	}
	k.Status = resourcev1.ResourceClaimStatus{}
	return put(ctx, a, k, "status")
}

// Unpin takes devices back from pods that got them and were not let go, as the server died or the
// cluster did not answer.
func (b *Binder) Unpin(ctx context.Context, isGated func(types.UID) bool) {
	stale := slices.DeleteFunc(b.inventory.ClaimsOfSinglePods(), func(a inventory.PodClaim) bool { return !isGated(a.Pod) })
	ctx, done := context.WithTimeout(ctx, 5*time.Second)
	defer done()
	for _, a := range stale {
		if _, busy := b.busy.LoadOrStore(a.Pod, true); busy {
			continue
		}
		var k resourcev1.ResourceClaim
		err := claims(b.api, http.MethodGet, a.Namespace).Name(a.Name).Do(ctx).Into(&k)
		if err == nil {
			err = release(ctx, b.api, &k)
		}
		b.busy.Delete(a.Pod)
		b.log.Info("releasing the devices of a pending pod", "claim", a.Namespace+"/"+a.Name, "err", err)
	}
}
