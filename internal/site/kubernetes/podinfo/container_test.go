package podinfo

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestInjectedSidecar(t *testing.T) {
	var p corev1.Pod
	p.Spec.Containers = []corev1.Container{{Name: "proxy"}, {Name: ContainerName}}
	if named, other := Container(&p, ContainerName).Name, Container(&p, "renamed").Name; named != ContainerName || other != "proxy" {
		t.Errorf("got %s by its name, and %s without", named, other)
	}
	for want, ended := range map[corev1.PodPhase]*corev1.ContainerStateTerminated{
		corev1.PodRunning: nil, corev1.PodSucceeded: {}, corev1.PodFailed: {ExitCode: 1},
	} {
		p.Status = corev1.PodStatus{Phase: corev1.PodRunning, ContainerStatuses: []corev1.ContainerStatus{
			{Name: "proxy"}, {Name: ContainerName, State: corev1.ContainerState{Terminated: ended}},
		}}
		if got := WithoutSidecars(&p).Status.Phase; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
