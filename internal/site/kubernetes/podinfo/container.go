package podinfo

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// Container returns the container of that name, or else the first. A service mesh may inject its own before it.
func Container(p *corev1.Pod, name string) *corev1.Container {
	return &p.Spec.Containers[max(slices.IndexFunc(p.Spec.Containers, func(c corev1.Container) bool { return c.Name == name }), 0)]
}

// PhaseWithoutSidecars returns the phase of a pod that gpupool has created. An injected sidecar keeps the pod's own
// phase at Running after the work has ended.
func PhaseWithoutSidecars(p *corev1.Pod) corev1.PodPhase {
	for _, s := range p.Status.ContainerStatuses {
		switch ended := s.State.Terminated; {
		case s.Name != ContainerName || ended == nil || p.Status.Phase != corev1.PodRunning:
		case ended.ExitCode == 0:
			return corev1.PodSucceeded
		default:
			return corev1.PodFailed
		}
	}
	return p.Status.Phase
}
