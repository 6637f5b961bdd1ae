package podinfo

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// Container returns the container of that name, or else the first. A service mesh may inject its own before it.
func Container(p *corev1.Pod, name string) *corev1.Container {
	return &p.Spec.Containers[max(slices.IndexFunc(p.Spec.Containers, func(c corev1.Container) bool { return c.Name == name }), 0)]
}

// TaskContainer returns the container of the command in a pod that gpupool has created.
func TaskContainer(p *corev1.Pod) *corev1.Container { return Container(p, ContainerName) }

// MainContainer returns the container that does any pod's work: kubectl's default container if the pod names one, else
// the first with GPUs.
func MainContainer(p *corev1.Pod) *corev1.Container {
	if name := p.Annotations["kubectl.kubernetes.io/default-container"]; name != "" {
		return Container(p, name)
	}
	for i, k := range p.Spec.Containers {
		if len(GPUsIn(k.Resources.Limits)) > 0 || len(k.Resources.Claims) > 0 {
			return &p.Spec.Containers[i]
		}
	}
	return TaskContainer(p)
}

// WithoutSidecars returns a pod that gpupool has created, with the status that its command alone would give it. An
// injected sidecar keeps the pod running after the work has ended, and then fails it by being killed.
func WithoutSidecars(p *corev1.Pod) *corev1.Pod {
	all := p.Status.ContainerStatuses
	i := slices.IndexFunc(all, func(s corev1.ContainerStatus) bool { return s.Name == ContainerName && s.State.Terminated != nil })
	if i < 0 || len(all) == 1 {
		return p
	}
	alone := *p
	alone.Status.ContainerStatuses, alone.Status.Phase = all[i:i+1], corev1.PodFailed
	if all[i].State.Terminated.ExitCode == 0 && p.Status.Reason == "" { // A reason says that the cluster has ended it.
		alone.Status.Phase = corev1.PodSucceeded
	}
	return &alone
}
