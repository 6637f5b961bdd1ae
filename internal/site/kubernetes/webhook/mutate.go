package webhook

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// This file does in Go what deploy/kubernetes/policy.yaml does in CEL. Change both together:
// TestKubernetesAdmission compares them. Which objects are mutated at all is decided by the
// matchConditions in gate.yaml, so that other objects never depend on this server.

// Annotations of gpupool's ServiceAccount, in which the leader publishes what admission needs to
// know about the cluster's GPUs.
const (
	// AnnotationMIGProfiles lists the MIG profiles, smallest first, separated by commas. Each is "NAME SIZE MEMORY",
	// with the size in thousandths of a GPU and the memory in MiB.
	AnnotationMIGProfiles = "gpupool.dev/instances"
	// AnnotationDRAClaimResources lists the resources that become DRA claims, so that gpupool picks the device.
	AnnotationDRAClaimResources = "gpupool.dev/claimed"
	// AnnotationFreeResources lists the GPU resource names that have a free device on at least one node.
	AnnotationFreeResources = "gpupool.dev/free"
)

// AnnotationAnySize marks a fractional-GPU pod whose device size was chosen at admission from the sizes that were free.
// gpupool may recreate the pod if another size becomes free.
const AnnotationAnySize = "gpupool.dev/any-size"

type object = map[string]any

// operation is one step of a JSON patch (RFC 6902).
type operation struct {
	Op    string `json:"op"`
	Path  string `json:"path"`
	Value any    `json:"value,omitempty"`
}

// patch only adds and removes single values, so that fields of newer Kubernetes versions survive.
type patch []operation

func (p *patch) add(path string, value any) { *p = append(*p, operation{"add", path, value}) }

func (p *patch) remove(path string) { *p = append(*p, operation{Op: "remove", Path: path}) }

// appendTo appends to a list of the given length. The API server omits an empty list, so the patch must create it.
func (p *patch) appendTo(path string, length int, value any) {
	if length == 0 {
		p.add(path, []any{value})
		return
	}
	p.add(path+"/-", value)
}

// escape makes a map key one segment of a JSON pointer.
func escape[T ~string](key T) string {
	return strings.ReplaceAll(strings.ReplaceAll(string(key), "~", "~0"), "/", "~1")
}

// mutateJob keeps a preemption from counting as a failure of the Job. Kubernetes accepts a
// podFailurePolicy only together with this podReplacementPolicy.
func mutateJob() (p patch) {
	p.add("/spec/podReplacementPolicy", "Failed")
	p.add("/spec/podFailurePolicy", object{"rules": []object{{
		"action": "Ignore", "onPodConditions": []object{{"type": corev1.DisruptionTarget, "status": corev1.ConditionTrue}},
	}}})
	return p
}

// untrackPod removes the Job controller's finalizer in the write that ends an interrupted pod. The controller replaces
// such a pod without counting it or backing off, as after a suspension (docs/adr/023-webhook.md). A pod that
// matches its user's FailJob rule keeps the finalizer, or it could be gone before the controller has seen it.
func untrackPod(pod *corev1.Pod) patch {
	p := patch{}
	if i := slices.Index(pod.Finalizers, batchv1.JobTrackingFinalizer); i >= 0 && !podinfo.FailsItsJob(pod) {
		p.remove(fmt.Sprint("/metadata/finalizers/", i))
	}
	return p
}

// mutatePod gates a GPU pod and rewrites its request. published holds the annotations of gpupool's
// ServiceAccount.
func mutatePod(pod *corev1.Pod, published map[string]string) (p patch) {
	p.forgetPlacement(pod)
	p.addGate(pod)
	p.requestMIGInstance(pod, published)
	p.requestClaims(pod, strings.Split(published[AnnotationDRAClaimResources], ","))
	return p
}

// forgetPlacement removes the node and gpupool's annotations from a pod that was placed before and is now recreated
// from its saved manifest. The pod then queues like a new one.
func (p *patch) forgetPlacement(pod *corev1.Pod) {
	if pod.Annotations[podinfo.AnnotationAdopted] == "" {
		return
	}
	for _, key := range []string{podinfo.AnnotationMemberID, podinfo.AnnotationAdopted, podinfo.AnnotationGPUNumbers} {
		if _, has := pod.Annotations[key]; has {
			p.remove("/metadata/annotations/" + escape(key))
		}
	}
	p.add("/spec/nodeName", "")
}

func (p *patch) addGate(pod *corev1.Pod) {
	if len(pod.Labels) == 0 {
		p.add("/metadata/labels", map[string]string{})
	}
	p.add("/metadata/labels/"+escape(podinfo.LabelManaged), "true")
	p.appendTo("/spec/schedulingGates", len(pod.Spec.SchedulingGates), corev1.PodSchedulingGate{Name: podinfo.Gate})
	for i, key := range []string{string(podinfo.ResourceGPU), podinfo.LabelManaged} {
		p.appendTo("/spec/tolerations", len(pod.Spec.Tolerations)+i, corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists})
	}
}

// requestMIGInstance replaces a pod's only GPU with a MIG instance, if an annotation of the pod asks for a fraction of
// a GPU. It also changes the limits in pod itself, which requestClaims reads next.
func (p *patch) requestMIGInstance(pod *corev1.Pod, published map[string]string) {
	var withGPU []int
	for i := range pod.Spec.Containers {
		if requests(&pod.Spec.Containers[i], string(podinfo.ResourceGPU)) {
			withGPU = append(withGPU, i)
		}
	}
	if pod.Annotations[podinfo.AnnotationGPUs] == "" || len(withGPU) != 1 {
		return
	}
	limits := pod.Spec.Containers[withGPU[0]].Resources.Limits
	count := limits[podinfo.ResourceGPU]
	if count.String() != "1" {
		return
	}
	if runsAnywhere(pod) {
		p.add("/metadata/annotations/"+escape(AnnotationAnySize), "true")
	}
	instance, _ := DeviceFor(pod, published)
	if instance == podinfo.ResourceGPU {
		return
	}
	for _, kind := range []string{"limits", "requests"} {
		path := fmt.Sprintf("/spec/containers/%d/resources/%s/", withGPU[0], kind)
		p.add(path+escape(instance), "1")
		p.remove(path + escape(podinfo.ResourceGPU))
	}
	delete(limits, podinfo.ResourceGPU)
	limits[instance] = count
}

// requestClaims replaces limits with DRA claims. Their templates never exist: gpupool creates the
// claims when it ungates the pod. Init containers share devices with later containers, which
// claims cannot express, so such pods are left alone.
func (p *patch) requestClaims(pod *corev1.Pod, claimed []string) {
	for i := range pod.Spec.InitContainers {
		if slices.ContainsFunc(claimed, func(name string) bool { return requests(&pod.Spec.InitContainers[i], name) }) {
			return
		}
	}
	podClaims := len(pod.Spec.ResourceClaims)
	for i := range pod.Spec.Containers {
		container := &pod.Spec.Containers[i]
		path := fmt.Sprintf("/spec/containers/%d/resources/", i)
		containerClaims := len(container.Resources.Claims)
		for j, name := range claimed {
			if !requests(container, name) {
				continue
			}
			count := container.Resources.Limits[corev1.ResourceName(name)]
			_, device, _ := strings.Cut(name, "/")
			claim := fmt.Sprintf("gpupool-%d-%d", i, j)
			template := "held-by-gpupool." + count.String() + "." + device
			p.remove(path + "limits/" + escape(name))
			p.remove(path + "requests/" + escape(name))
			p.appendTo(path+"claims", containerClaims, corev1.ResourceClaim{Name: claim})
			p.appendTo("/spec/resourceClaims", podClaims, corev1.PodResourceClaim{Name: claim, ResourceClaimTemplateName: &template})
			containerClaims++
			podClaims++
		}
	}
}

func requests(c *corev1.Container, name string) bool {
	count := c.Resources.Limits[corev1.ResourceName(name)]
	return !count.IsZero()
}

// runsAnywhere reports whether a pod has no node or pool constraint, and so can use a free device on any node.
func runsAnywhere(pod *corev1.Pod) bool {
	return len(pod.Spec.NodeSelector) == 0 && podinfo.RequiredNodeAffinity(pod) == nil && pod.Annotations[podinfo.AnnotationPool] == ""
}

// DeviceFor returns the smallest free device that holds a pod's fraction, such as "1/7", "0.5", "20GiB" or "1g.10gb".
// If none is free, it returns the smallest that exists.
func DeviceFor(pod *corev1.Pod, published map[string]string) (device corev1.ResourceName, free bool) {
	request := strings.ReplaceAll(pod.Annotations[podinfo.AnnotationGPUs], " ", "")
	milli, memory := parseFraction(request)
	var candidates []corev1.ResourceName
	for instance := range strings.SplitSeq(published[AnnotationMIGProfiles], ",") {
		var name string
		var profileMilli, profileMiB int64
		if _, err := fmt.Sscan(instance, &name, &profileMilli, &profileMiB); err != nil {
			continue
		}
		fits := (milli > 0 || memory.Sign() > 0) && profileMilli >= milli && memory.CmpInt64(profileMiB<<20) <= 0
		if fits || name == request {
			candidates = append(candidates, podinfo.ResourceOf(name))
		}
	}
	// A whole GPU holds any fraction. For a request by memory or profile it is only the last resort, because a free
	// whole GPU may have less memory than an instance.
	if milli > 0 || candidates == nil {
		candidates = append(candidates, podinfo.ResourceGPU)
	}
	for _, r := range candidates {
		if runsAnywhere(pod) && slices.Contains(strings.Split(published[AnnotationFreeResources], ","), string(r)) {
			return r, true
		}
	}
	return candidates[0], false
}

var (
	ratioPattern   = lazyregexp.New(`^([0-9]{1,9})/([1-9][0-9]{0,8})$`)
	decimalPattern = lazyregexp.New(`^0?[.][0-9]+$`)
	memoryPattern  = lazyregexp.New(`^[0-9]{1,9}([.][0-9]{1,9})?[MGT]i?B?$`)
)

// parseFraction returns either thousandths of a GPU or GPU memory. Both are zero for anything else.
// The patterns admit only numbers that parse.
func parseFraction(request string) (milli int64, memory resource.Quantity) {
	if m := ratioPattern().FindStringSubmatch(request); m != nil {
		numerator, _ := strconv.ParseInt(m[1], 10, 64)
		denominator, _ := strconv.ParseInt(m[2], 10, 64)
		return numerator * 1000 / denominator, memory
	}
	if decimalPattern().MatchString(request) {
		fraction, _ := strconv.ParseFloat(request, 64)
		return int64(math.Trunc(fraction * 1000)), memory
	}
	if memoryPattern().MatchString(request) {
		memory, _ = resource.ParseQuantity(strings.TrimSuffix(request, "B"))
	}
	return 0, memory
}
