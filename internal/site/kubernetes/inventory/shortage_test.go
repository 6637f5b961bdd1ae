package inventory

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestHostShortage(t *testing.T) {
	onCPUs := func(name string, cpus int64) *corev1.Pod {
		p := kubetest.MakePod(name).Requests(0, cpus).OfJob().Pod
		p.Spec.RestartPolicy = corev1.RestartPolicyNever
		return p
	}
	server := func(name string, cpus int64) *corev1.Pod {
		p := kubetest.MakePod(name).Requests(0, cpus).OwnedBy("apps/v1", "ReplicaSet").Pod
		p.Spec.RestartPolicy = corev1.RestartPolicyAlways
		return p
	}
	const needs = "each of its pods needs 4 CPUs, and pods without GPUs request "
	for name, c := range map[string]struct {
		onA, onB *corev1.Pod
		gang     int
		want     HostShortage
	}{
		"one node has room":          {onCPUs("x", 7), onCPUs("y", 4), 1, HostShortage{}},
		"the node that lacks least":  {onCPUs("x", 7), onCPUs("y", 5), 1, HostShortage{needs + "5 of the 8 CPUs of node b", []string{"b"}}},
		"not one that never empties": {onCPUs("x", 7), server("y", 5), 1, HostShortage{needs + "7 of the 8 CPUs of node a", []string{"a"}}},
		"none ever empties":          {server("x", 7), server("y", 5), 1, HostShortage{needs + "5 of the 8 CPUs of node b; too many of those never end", nil}},
		"a gang keeps what is free":  {onCPUs("x", 7), server("y", 4), 2, HostShortage{needs + "4 of the 8 CPUs of node b", []string{"a", "b"}}},
		"it could never fit":         {onCPUs("x", 7), onCPUs("y", 7), 5, HostShortage{}},
	} {
		inv := twoNodes(nil)
		bind(inv, c.onA, "a")
		bind(inv, c.onB, "b")
		unittest.Equal(t, name, inv.HostShortageOf(slices.Repeat([]*corev1.Pod{kubetest.Pod("p", 1, 4)}, c.gang)), c.want)
	}
}

func TestOnlyPodsOnItsNodesMakeRoomForAPod(t *testing.T) {
	inv := twoNodes(nil)
	onA, onB, waiter := kubetest.Pod("x", 8, 1), kubetest.Pod("y", 8, 1), kubetest.Pod("p", 8, 1)
	bind(inv, onA, "a")
	bind(inv, onB, "b")
	waiter.Spec.NodeSelector = map[string]string{corev1.LabelHostname: "b"}
	unittest.Equal(t, "it fits without the pod on a", inv.FitsWithout([]*corev1.Pod{waiter}, []*corev1.Pod{onA}), false)
	unittest.Equal(t, "it fits without the pod on b", inv.FitsWithout([]*corev1.Pod{waiter}, []*corev1.Pod{onB}), true)
}
