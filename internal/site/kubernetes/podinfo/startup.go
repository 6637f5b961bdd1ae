package podinfo

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// isSidecar reports whether an init container has a restart policy, and so keeps running beside the others.
func isSidecar(p *corev1.Pod, name string) bool {
	return slices.ContainsFunc(p.Spec.InitContainers, func(c corev1.Container) bool { return c.Name == name && c.RestartPolicy != nil })
}

// RunningInit names the init container that a pod is running, other than a sidecar, or returns "".
func RunningInit(p *corev1.Pod) string {
	for _, s := range p.Status.InitContainerStatuses {
		if s.State.Running != nil && !isSidecar(p, s.Name) {
			return s.Name
		}
	}
	return ""
}

// IsBeingCreated reports whether a pod is pending on its node with no sign of trouble, as while it pulls an image.
func IsBeingCreated(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodPending && p.Spec.NodeName != "" && StartError(p) == nil && CrashLoop(p) == ""
}

// LastStartStep is when one of a pod's init containers last succeeded, or a container first started. It is zero before that.
func LastStartStep(p *corev1.Pod) (last time.Time) {
	for _, s := range p.Status.InitContainerStatuses {
		if t := s.State.Terminated; t != nil && t.ExitCode == 0 && !isSidecar(p, s.Name) && t.FinishedAt.After(last) {
			last = t.FinishedAt.Time
		}
	}
	for _, s := range p.Status.ContainerStatuses {
		if r := s.State.Running; r != nil && s.RestartCount == 0 && r.StartedAt.After(last) {
			last = r.StartedAt.Time
		}
	}
	return last
}
