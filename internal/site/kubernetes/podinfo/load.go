package podinfo

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/resource"
)

// HostRequests is the CPU and memory that pods request. Every node also has pods that gpupool does not
// manage, and kube-scheduler counts those too.
type HostRequests struct{ CPUMilli, MemoryBytes int64 }

// MiB is in bytes.
const MiB = 1 << 20

// Plus returns the sum of two requests.
func (r HostRequests) Plus(other HostRequests) HostRequests {
	return HostRequests{r.CPUMilli + other.CPUMilli, r.MemoryBytes + other.MemoryBytes}
}

// HostRequestsOf returns a pod's CPU and memory requests as kube-scheduler counts them: with init containers, sidecars
// and overhead.
func HostRequestsOf(p *corev1.Pod) HostRequests {
	r := resource.PodRequests(p, resource.PodResourcesOptions{})
	return HostRequests{r.Cpu().MilliValue(), r.Memory().Value()}
}

// Amounts holds quantities of resources other than CPU, memory and GPUs. Each host port is modelled as a resource with
// a capacity of 1 per node.
type Amounts map[corev1.ResourceName]int64

// HostPortPrefix begins the names under which host ports are counted like resources.
const HostPortPrefix = "host port "

// OtherRequests are a pod's ephemeral storage, huge pages, extended resources and host ports. Most pods get nil.
func OtherRequests(p *corev1.Pod) (out Amounts) {
	add := func(r corev1.ResourceName, n int64) {
		if out == nil {
			out = Amounts{}
		}
		out[r] = n
	}
	for r, q := range resource.PodRequests(p, resource.PodResourcesOptions{}) { // map order is irrelevant: the iterations are independent
		if r != corev1.ResourceCPU && r != corev1.ResourceMemory && !IsGPU(r) && !q.IsZero() {
			add(r, q.Value())
		}
	}
	for _, k := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		for _, port := range k.Ports {
			if port.HostPort != 0 {
				add(corev1.ResourceName(fmt.Sprint(HostPortPrefix, port.HostPort, "/", port.Protocol)), 1)
			}
		}
	}
	return out
}

// HostPorts lists the node's ports that a pod's containers take. It leaves out init containers, whose ports only some
// releases of kube-scheduler count.
func HostPorts(p *corev1.Pod) (all []corev1.ContainerPort) {
	for i := range p.Spec.Containers {
		for _, port := range p.Spec.Containers[i].Ports {
			if port.HostPort != 0 {
				all = append(all, port)
			}
		}
	}
	return all
}

// MaxRequests returns the largest requests among a gang's pods. Each member needs that much, since any pod may
// become any member.
func MaxRequests(pods []*corev1.Pod) (cpuMilli, memMiB int64) {
	for _, p := range pods {
		l := HostRequestsOf(p)
		cpuMilli, memMiB = max(cpuMilli, l.CPUMilli), max(memMiB, (l.MemoryBytes+MiB-1)/MiB)
	}
	return cpuMilli, memMiB
}

// Summary trims a pod without GPUs for the informer's cache. It keeps the node, the total requests, and the labels and
// host ports on which other pods' placement depends.
func Summary(p *corev1.Pod) *corev1.Pod {
	out := &corev1.Pod{}
	out.Namespace = p.Namespace
	out.Name = p.Name
	out.UID = p.UID
	out.ResourceVersion = p.ResourceVersion
	out.Spec.NodeName = p.Spec.NodeName
	out.Spec.Priority = p.Spec.Priority
	out.Spec.RestartPolicy = p.Spec.RestartPolicy
	out.Status.Phase = p.Status.Phase
	out.Labels = p.Labels
	if ports := HostPorts(p); ports != nil {
		out.Spec.Containers = []corev1.Container{{Ports: ports}}
	}
	// The summary lacks the pod's containers, so Overhead carries the total.
	out.Spec.Overhead = resource.PodRequests(p, resource.PodResourcesOptions{})
	return out
}
