package inventory

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// twoNodes has the nodes a and b, each with 8 GPUs and 8 CPUs.
func twoNodes(changeA func(*corev1.Node)) *Inventory {
	inv := New("", nil, false)
	for _, name := range []string{"a", "b"} {
		n := kubetest.Node(name, "")
		n.Labels[corev1.LabelHostname] = name
		n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
		n.Status.Allocatable = kubetest.Resources(map[corev1.ResourceName]int64{podinfo.ResourceGPU: 8, corev1.ResourceCPU: 8, corev1.ResourceMemory: 1 << 30})
		if name == "a" && changeA != nil {
			changeA(n)
		}
		inv.UpdateNode(n, false)
	}
	return inv
}

func bind(inv *Inventory, p *corev1.Pod, node string) {
	p.Spec.NodeName = node
	inv.UpdatePod(p, work.Owner{}, false)
}

func TestTaintsAreJudgedForEachPod(t *testing.T) {
	inv := twoNodes(func(n *corev1.Node) {
		n.Spec.Taints = []corev1.Taint{{Key: "spot", Value: "yes", Effect: corev1.TaintEffectNoSchedule}}
	})
	for toleration, want := range map[corev1.Toleration]bool{
		{Key: "spot", Value: "yes"}:                                      true,
		{Operator: corev1.TolerationOpExists}:                            true,
		{Key: "spot", Value: "no"}:                                       false,
		{Key: "spot", Value: "yes", Effect: corev1.TaintEffectNoExecute}: false,
	} {
		p := kubetest.Pod("p", 1, 0)
		p.Spec.Tolerations = []corev1.Toleration{toleration}
		p.Spec.SchedulingGates = []corev1.PodSchedulingGate{{Name: podinfo.Gate}}
		inv.UpdatePod(p, work.Owner{}, false)
		got := []bool{inv.EligibleNodes(p, false).allows("a"), inv.CheckFit(p, "a") == nil, len(inv.Observe().Verdicts) == 0}
		if slices.Contains(got, !want) {
			t.Errorf("with %+v the node is eligible, fits and is open: %v; want all %t", toleration, got, want)
		}
	}
}

func TestAntiAffinityExcludesNodes(t *testing.T) {
	inv, first, second := twoNodes(nil), kubetest.Pod("first", 1, 0), kubetest.Pod("second", 1, 0)
	first.Labels = map[string]string{"app": "web"}
	second.Spec.Affinity = &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{
		{TopologyKey: corev1.LabelHostname, LabelSelector: &metav1.LabelSelector{MatchLabels: first.Labels}},
	}}}
	before := inv.EligibleNodes(second, false)
	bind(inv, first, "a")
	if after := inv.EligibleNodes(second, false); !before.All || !slices.Equal(after.Names, []string{"b"}) {
		t.Errorf("before the first replica was bound: %+v; after: %+v", before, after)
	}
}

func TestFitsOnlyFewer(t *testing.T) {
	for policy, want := range map[corev1.RestartPolicy]bool{corev1.RestartPolicyAlways: true, corev1.RestartPolicyNever: false} {
		inv, holder := twoNodes(nil), kubetest.Pod("holder", 1, 0)
		holder.Spec.RestartPolicy = policy
		bind(inv, holder, "a")
		if got := inv.FitsPartially(kubetest.Pod("p", 8, 0), 2); got != want {
			t.Errorf("beside a pod with the restart policy %s: got %t", policy, got)
		}
	}
}

func TestNodeToClear(t *testing.T) {
	inv, p := twoNodes(nil), kubetest.Pod("p", 1, 4)
	p.Spec.Priority = new(int32(100))
	for _, step := range []struct {
		name, node string
		gpus, cpus int64
		want       string
	}{
		{"it fits the other node", "a", 0, 8, ""},
		{"both lack CPUs", "b", 0, 8, "a"},
		{"another tenant's GPU pod could be the victim", "a", 1, 0, "b"},
	} {
		other := kubetest.Pod(types.UID(step.name), step.gpus, step.cpus)
		other.Namespace = "other"
		bind(inv, other, step.node)
		if got := inv.NodeForPreemption(p); got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

func TestPodWithoutGPUsBelongsToItsNamespace(t *testing.T) {
	inv, holder := twoNodes(nil), kubetest.Pod("holder", 0, 1)
	holder.Namespace = "team"
	holder.Spec.NodeName = "a"
	holder.Spec.Containers[0].Ports = []corev1.ContainerPort{{HostPort: 80}}
	inv.UpdatePod(holder, work.Owner{Task: 1}, false)
	for namespace, want := range map[string]bool{"team": false, "other": true} {
		p := kubetest.Pod("p", 1, 1)
		p.Namespace = namespace
		p.Spec.Priority = new(int32(100))
		p.Spec.Containers[0].Ports = holder.Spec.Containers[0].Ports
		got := []bool{inv.MayPreemptOtherNamespace(p), inv.checkOtherResources(p, "a") != nil}
		if slices.Contains(got, !want) {
			t.Errorf("a pod in %s may preempt another namespace, and needs its port: %v; want both %t", namespace, got, want)
		}
	}
}
