package kubetest

import (
	"fmt"
	"maps"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// PodBuilder builds a pod. Each method changes the pod in place.
type PodBuilder struct{ Pod *corev1.Pod }

// MakePod starts a pending pod in the namespace "team" that requests one GPU. Its name is also its UID.
func MakePod(name string) PodBuilder {
	p := Pod(types.UID(name), 1, 0)
	p.Namespace, p.Name = "team", name
	p.Labels, p.Annotations = map[string]string{}, map[string]string{}
	p.Spec.Containers[0].Name = podinfo.ContainerName
	p.Status.Phase = corev1.PodPending
	return PodBuilder{p}
}

// With applies any change.
func (b PodBuilder) With(change func(*corev1.Pod)) PodBuilder {
	change(b.Pod)
	return b
}

// Requests replaces the pod's resources.
func (b PodBuilder) Requests(gpus, cpus int64) PodBuilder {
	b.Pod.Spec.Containers[0].Resources = Pod("", gpus, cpus).Spec.Containers[0].Resources
	return b
}

// ClaimTemplate adds a ResourceClaim named "gpu" that is created from a template.
func (b PodBuilder) ClaimTemplate(template string) PodBuilder {
	b.Pod.Spec.ResourceClaims = append(b.Pod.Spec.ResourceClaims, corev1.PodResourceClaim{
		Name:                      "gpu",
		ResourceClaimTemplateName: &template,
	})
	return b
}

// Annotation sets an annotation.
func (b PodBuilder) Annotation(key, value string) PodBuilder {
	b.Pod.Annotations[key] = value
	return b
}

// Priority sets the value of the pod's PriorityClass.
func (b PodBuilder) Priority(value int32) PodBuilder {
	b.Pod.Spec.Priority = &value
	return b
}

// OwnedBy sets the controller, whose name and UID are "owner".
func (b PodBuilder) OwnedBy(version, kind string) PodBuilder {
	b.Pod.OwnerReferences = []metav1.OwnerReference{{APIVersion: version, Kind: kind, Name: "owner", UID: "owner", Controller: new(true)}}
	return b
}

// OfJob makes a Job the controller.
func (b PodBuilder) OfJob() PodBuilder { return b.OwnedBy("batch/v1", "Job") }

// Owner returns the JSON of the controller that OwnedBy refers to, with the given top-level fields.
func Owner(version, kind, fields string) string {
	return fmt.Sprintf(`{"apiVersion": %q, "kind": %q, "metadata": {"name": "owner", "uid": "owner"}, %s}`, version, kind, fields)
}

// Member annotates the pod as a member of gpupool task 1, in its first allocation (epoch 1), with an empty installation
// ID.
func (b PodBuilder) Member(index int) PodBuilder {
	return b.Annotation(podinfo.AnnotationMemberID, fmt.Sprint("/1.1.", index))
}

// Adopted is Member for a pod that another controller has created.
func (b PodBuilder) Adopted(index int) PodBuilder {
	return b.Member(index).Annotation(podinfo.AnnotationAdopted, "group")
}

// Gated adds gpupool's scheduling gate.
func (b PodBuilder) Gated() PodBuilder {
	b.Pod.Spec.SchedulingGates = append(b.Pod.Spec.SchedulingGates, corev1.PodSchedulingGate{Name: podinfo.Gate})
	return b
}

// Unschedulable adds kube-scheduler's rejection, with the message "no node fits".
func (b PodBuilder) Unschedulable() PodBuilder {
	b.Pod.Status.Conditions = []corev1.PodCondition{{
		Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable, Message: "no node fits",
	}}
	return b
}

// BoundTo sets the pod's node.
func (b PodBuilder) BoundTo(node string) PodBuilder {
	b.Pod.Spec.NodeName = node
	return b
}

// RunningOn binds the pod and starts it now.
func (b PodBuilder) RunningOn(node string) PodBuilder {
	b.Pod.Status.Phase = corev1.PodRunning
	b.Pod.Status.StartTime = new(metav1.Now())
	return b.BoundTo(node)
}

// Waiting puts the container in the waiting state.
func (b PodBuilder) Waiting(reason, message string) PodBuilder {
	state := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}}
	b.Pod.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: podinfo.ContainerName, State: state}}
	return b
}

// Exited ends the container and the pod.
func (b PodBuilder) Exited(code int32) PodBuilder {
	state := corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: code}}
	b.Pod.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: podinfo.ContainerName, State: state}}
	b.Pod.Status.Phase = corev1.PodFailed
	if code == 0 {
		b.Pod.Status.Phase = corev1.PodSucceeded
	}
	return b
}

// Failed ends the pod with a reason of the kubelet, such as OutOfcpu.
func (b PodBuilder) Failed(reason string) PodBuilder {
	b.Pod.Status.Phase, b.Pod.Status.Reason = corev1.PodFailed, reason
	return b
}

// Terminating marks the pod as deleted now.
func (b PodBuilder) Terminating() PodBuilder {
	b.Pod.DeletionTimestamp = new(metav1.Now())
	return b
}

// ReadyNode returns a ready node with 8 GPUs, 64 CPUs and 64 GiB of memory.
func ReadyNode(name string) *corev1.Node {
	n := Node(name, "east")
	n.Status.Capacity[corev1.ResourceMemory] = resource.MustParse("64Gi")
	n.Status.Allocatable = maps.Clone(n.Status.Capacity)
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	return n
}

// DRANode is a ReadyNode whose GPUs, gpu-0 and gpu-1, are published in a ResourceSlice.
func DRANode(name string) (*corev1.Node, *resourcev1.ResourceSlice) {
	n := ReadyNode(name)
	delete(n.Status.Capacity, podinfo.ResourceGPU)
	delete(n.Status.Allocatable, podinfo.ResourceGPU)
	s := &resourcev1.ResourceSlice{Spec: resourcev1.ResourceSliceSpec{
		Driver:   podinfo.ClassGPU,
		NodeName: &name,
		Pool:     resourcev1.ResourcePool{Name: name, ResourceSliceCount: 1},
	}}
	for _, device := range []string{"gpu-0", "gpu-1"} {
		s.Spec.Devices = append(s.Spec.Devices, resourcev1.Device{
			Name: device,
			Attributes: map[resourcev1.QualifiedName]resourcev1.DeviceAttribute{
				"type": {StringValue: new("gpu")}, "productName": {StringValue: new("NVIDIA H100 80GB HBM3")},
			},
			Capacity: map[resourcev1.QualifiedName]resourcev1.DeviceCapacity{"memory": {Value: resource.MustParse("81559Mi")}},
		})
	}
	return n, s
}

// AllocatedClaim returns the ResourceClaim team/claim, which holds devices of a node for a pod.
func AllocatedClaim(pod, node string, devices ...string) *resourcev1.ResourceClaim {
	c := &resourcev1.ResourceClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "team", Name: "claim"}}
	c.Status.ReservedFor = []resourcev1.ResourceClaimConsumerReference{{Name: pod, UID: types.UID(pod)}}
	c.Status.Allocation = &resourcev1.AllocationResult{}
	for _, d := range devices {
		result := resourcev1.DeviceRequestAllocationResult{Driver: podinfo.ClassGPU, Pool: node, Device: d}
		c.Status.Allocation.Devices.Results = append(c.Status.Allocation.Devices.Results, result)
	}
	return c
}
