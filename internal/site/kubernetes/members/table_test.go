package members

import (
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestEndedLabelIsIgnoredInOtherNamespaces(t *testing.T) {
	id := runner.ID{Task: 1, Epoch: 1}
	c := newTable("x")
	c.members[id] = &member{updated: make(chan struct{})}
	c.update(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{
		Name: "a", Namespace: "research", Labels: map[string]string{podinfo.LabelEnded: "true"}, Annotations: map[string]string{podinfo.AnnotationMemberID: "x/1.1.0", podinfo.AnnotationAdopted: "a"},
	}}, false)
	if c.members[id] == nil {
		t.Error("the running member was dropped")
	}
}

func TestNoReplacementOnCordonedNode(t *testing.T) {
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n"}, Spec: corev1.NodeSpec{Unschedulable: true}}
	m := &member{spec: runner.Spec{Host: "n", Devices: []string{"n/0"}}, podMissingSince: time.Now(), lastExit: &runner.Exit{Code: 1}, updated: make(chan struct{})}
	c := newTable("")
	c.nodes.UpdateNode(n, false)
	c.members[runner.ID{Task: 1, Epoch: 1}] = m
	c.startReplacement(t.Context(), &TaskPods{Adopted: site.Adopted{Task: 1, Epoch: 1}, pods: []types.UID{"next"}}, 0)
	if m.exit == nil || !m.exit.KilledExternally {
		t.Errorf("it ends as %+v", m.exit)
	}
}

// A server restores its tasks each time that it becomes the leader.
func TestRestoreTwiceKeepsVacancy(t *testing.T) {
	c := newTable("")
	for range 2 {
		c.Restore([]site.Adopted{{Task: 1, Members: 1, Epoch: 1, Parts: []site.Part{{Host: "n", Ungated: true}}}})
	}
	if m := c.members[runner.ID{Task: 1, Epoch: 1}]; m == nil || m.podMissingSince.IsZero() {
		t.Errorf("got member %+v, want its pod marked as missing", m)
	}
}

// TestUnschedulableKeepsGPUs: a pod keeps its GPUs through a stale verdict of kube-scheduler, however long it
// was gated, and for longer while kube-scheduler preempts other pods for it.
func TestUnschedulableKeepsGPUs(t *testing.T) {
	for nominated, wait := range map[string]time.Duration{"": unschedulableWait, "n": nominatedWait} {
		synctest.Test(t, func(t *testing.T) {
			c := newTable("")
			m := &member{spec: runner.Spec{AdoptedWorkload: "a", Host: "n", Devices: []string{"n/0"}}, updated: make(chan struct{})}
			c.members[runner.ID{Task: 1, Epoch: 1}] = m
			p := kubetest.Pod("p", 1, 0)
			p.Annotations, p.Status.NominatedNodeName = map[string]string{podinfo.AnnotationMemberID: "/1.1.0", podinfo.AnnotationAdopted: "a"}, nominated
			p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable}}
			c.Observe(p, false)
			time.Sleep(wait)
			early := m.isMisplaced()
			time.Sleep(time.Second)
			if early || !m.isMisplaced() {
				t.Errorf("nominated for %q, it does not release its GPUs after %s", nominated, wait)
			}
		})
	}
}

// TestNodeFault: only a failure that need not repeat on another node is the node's.
func TestNodeFault(t *testing.T) {
	died := func(reason string) []corev1.ContainerStatus {
		return []corev1.ContainerStatus{{State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 255, Reason: reason}}}}
	}
	for name, x := range map[string]struct {
		status corev1.PodStatus
		nodes  bool
	}{
		"no healthy device":  {corev1.PodStatus{Reason: "UnexpectedAdmissionError"}, true},
		"no GPU left":        {corev1.PodStatus{Reason: "OutOfnvidia.com/gpu"}, true},
		"disk pressure":      {corev1.PodStatus{Reason: "Evicted", Message: "Pod was rejected: The node had condition: [DiskPressure]."}, true},
		"a reboot":           {corev1.PodStatus{ContainerStatuses: died("Unknown")}, true},
		"its own disk limit": {corev1.PodStatus{Reason: "Evicted", Message: "Pod ephemeral local storage usage exceeds the total limit"}, false},
		"a forbidden sysctl": {corev1.PodStatus{Reason: "SysctlForbidden", Message: "Pod was rejected: forbidden sysctl"}, false},
		"its own exit code":  {corev1.PodStatus{ContainerStatuses: died("Error")}, false},
	} {
		x.status.Phase = corev1.PodFailed
		if exit := exitOf(&corev1.Pod{Status: x.status}, true); exit.KilledExternally != x.nodes {
			t.Errorf("%s: %+v", name, exit)
		}
	}
}

func TestStaleEventDoesNotGateAgain(t *testing.T) {
	c := newTable("")
	c.gatedOrMemberPods["a"] = true
	c.update(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: "a"}, Spec: corev1.PodSpec{SchedulingGates: []corev1.PodSchedulingGate{{Name: podinfo.Gate}}}}, false)
	if len(c.gated) > 0 {
		t.Error("an ungated pod is gated again")
	}
}
