package inventory

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A GPU that fails under a pod must be cordoned before that pod ends.
func TestCordonedNodesAndUnhealthyGPUsDoNotFit(t *testing.T) {
	c := New("", nil, false)
	n, p := kubetest.Node("n", ""), kubetest.Pod("p", 1, 0)
	c.UpdateNode(n, false)
	running := kubetest.Pod("running", 8, 0)
	running.Spec.NodeName = "n"
	owner := work.Owner{Task: 1, Epoch: 1}
	c.UpdatePod(running, owner, false)
	c.Assign(owner, Assignment{Host: "n", GPUs: strings.Fields("n/0 n/1 n/2 n/3 n/4 n/5 n/6 n/7")})
	n = n.DeepCopy()
	n.Status.Allocatable = kubetest.Resources(map[corev1.ResourceName]int64{podinfo.ResourceGPU: 7})
	c.UpdateNode(n, false)
	if v := c.cordonVerdicts(c.byName["n"]); len(v) != 1 || !strings.Contains(v[0].Reason, "offers 7 of 8") {
		t.Errorf("with a dead GPU under a pod: %+v", v)
	}
	c.UpdatePod(running, owner, true)
	if c.CheckFit(kubetest.Pod("", 8, 0), "n") == nil || c.CheckFit(p, "n") != nil {
		t.Error("not exactly the healthy GPUs are free")
	}
	n.Spec.Unschedulable = true
	if err := c.CheckFit(p, "n"); err == nil || !strings.Contains(err.Error(), "cordoned") {
		t.Errorf("on a cordoned node: %v", err)
	}
}

func TestFreeCPU(t *testing.T) {
	c := New("", nil, false)
	owner := work.Owner{Task: 1, Epoch: 1}
	c.SetCPUAndMemoryBudget(owner, runner.Spec{Host: "n", CPUMilli: 8000})
	c.UpdateNode(kubetest.Node("n", ""), false)
	ours, grown, placeholder, ended := kubetest.Pod("ours", 1, 8), kubetest.Pod("ours", 1, 10), kubetest.Pod("room", 0, 30), kubetest.Pod("web", 0, 4)
	placeholder.Spec.Priority, ended.Status.Phase = new(int32(-1)), corev1.PodFailed
	for i, x := range []struct {
		pod         *corev1.Pod
		free, pools int64
	}{{kubetest.Pod("web", 0, 4), 60, 60}, {ours, 52, 60}, {grown, 50, 58}, {placeholder, 50, 58}, {ended, 54, 62}} {
		x.pod.Spec.NodeName = "n"
		if x.pod.UID == "ours" {
			c.UpdatePod(x.pod, owner, false)
		} else {
			c.UpdatePod(podinfo.Summary(x.pod), work.Owner{}, false)
		}
		if free, pools := c.freeCPUAndMemory(c.byName["n"]); free.CPUMilli != 1000*x.free || pools.CPUMilli != 1000*x.pools {
			t.Errorf("step %d: %v free and %v for the pool, want %d and %d CPUs", i, free, pools, x.free, x.pools)
		}
		if c.CheckFit(kubetest.Pod("", 1, x.free), "n") != nil || c.CheckFit(kubetest.Pod("", 1, x.free+1), "n") == nil {
			t.Errorf("step %d: not exactly %d CPUs fit", i, x.free)
		}
	}
}

// TestNoEvictionForOthers: a pod of a high PriorityClass stays gated while kube-scheduler could fit it only by evicting
// another namespace's pod. Its own namespace's pods are its to evict.
func TestNoEvictionForOthers(t *testing.T) {
	withDisk := func(uid types.UID, namespace string, priority int32) *corev1.Pod {
		p := kubetest.Pod(uid, 1, 0)
		p.Namespace, p.Spec.Priority = namespace, &priority
		p.Spec.Containers[0].Resources.Requests[corev1.ResourceEphemeralStorage] = resource.MustParse("600Gi")
		return p
	}
	c, n := New("", nil, false), kubetest.Node("a", "east")
	n.Status.Allocatable[corev1.ResourceEphemeralStorage] = resource.MustParse("1000Gi")
	c.UpdateNode(n, false)
	c.UpdateNode(kubetest.Node("diskless", "east"), false)
	placed := withDisk("placed", "owner", 0)
	placed.Spec.NodeName = "a"
	c.UpdatePod(placed, work.Owner{Task: 1, Epoch: 1}, false)
	polite := withDisk("p", "guest", 1000)
	polite.Spec.PreemptionPolicy = new(corev1.PreemptNever)
	for p, refused := range map[*corev1.Pod]bool{withDisk("p", "guest", 1000): true, withDisk("p", "guest", 0): false, withDisk("p", "owner", 1000): false, polite: false} {
		if err := c.CheckNoEviction(p, runner.Spec{Host: "a", Devices: []string{"a/1"}}); (err != nil) != refused {
			t.Errorf("priority %d in namespace %s: %v", *p.Spec.Priority, p.Namespace, err)
		}
	}
	if nodes := c.EligibleNodes(polite, false); !slices.Equal(nodes.Names, []string{"a"}) {
		t.Errorf("the eligible nodes are %+v", nodes)
	}
}
