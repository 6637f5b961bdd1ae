package members

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// TestExitZeroOfDeletedPod: exit code 0 is success only if nobody had deleted the pod before.
func TestExitZeroOfDeletedPod(t *testing.T) {
	exited := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	for name, tc := range map[string]struct {
		deleted    time.Duration // relative to the exit
		evicted    bool
		lost, down bool
	}{
		"deleted while it ran":       {deleted: -5 * time.Second, lost: true},
		"deleted in the same second": {lost: true},
		"deleted after its exit":     {deleted: time.Second},
		"evicted by a node drain":    {deleted: -5 * time.Second, evicted: true, down: true},
	} {
		id := runner.ID{Task: 1, Epoch: 1}
		c := newTable("x")
		c.members[id] = &member{updated: make(chan struct{})}
		p := &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{
				Name: "a", Namespace: "gpupool", Annotations: map[string]string{podinfo.AnnotationMemberID: "x/1.1.0"},
				DeletionTimestamp: new(metav1.NewTime(exited.Add(tc.deleted + 30*time.Second))), DeletionGracePeriodSeconds: new(int64(30)),
			},
			Status: corev1.PodStatus{Phase: corev1.PodSucceeded, ContainerStatuses: []corev1.ContainerStatus{
				{State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{FinishedAt: metav1.NewTime(exited)}}},
			}},
		}
		if tc.evicted {
			p.Status.Conditions = []corev1.PodCondition{{Type: corev1.DisruptionTarget, Status: corev1.ConditionTrue}}
		}
		c.update(p, false)
		if x := c.members[id].exit; x == nil || (x.LostReason != "") != tc.lost || x.KilledExternally != tc.down {
			t.Errorf("%s: got exit %+v, want lost %v and down %v", name, x, tc.lost, tc.down)
		}
	}
}

func newTable(installation string) *Table {
	return NewTable(installation, "gpupool", inventory.New("gpupool", nil, false), Callbacks{TaskEnded: func(work.TaskID) {}})
}
