package intake

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhoGetsTheQuota(t *testing.T) {
	const released, room, turn = "", "its pods", "it is"
	for name, c := range map[string]struct {
		left, ofJobs int // pods that the quota has room for, and that running jobs will make room for
		hasFreeGPUs  bool
		sizes        []int
		want         []string
	}{
		"all fit together":                       {3, 0, false, []int{2, 1}, []string{released, released}},
		"each fits alone":                        {1, 0, false, []int{1, 1, 1}, []string{released, turn, turn}},
		"one passes on free GPUs":                {2, 0, true, []int{2, 1, 1}, []string{released, released, turn}},
		"nobody passes a job that lacks room":    {1, 1, true, []int{2, 1}, []string{room, turn}},
		"unless no job's end would give it room": {1, 0, false, []int{2, 1}, []string{room, released}},
	} {
		scenario(t, name, job(1), func(f *fixture) {
			f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, c.left))
			f.refreshRooms(f.t.Context())
			for i := range c.ofJobs {
				f.Pods.Observe(f.pod(fmt.Sprint("running", i)).RunningOn("n").Pod, false)
			}
			f.Nodes.UpdateNode(kubetest.ReadyNode("n"), !c.hasFreeGPUs)
			q := f.newRoomQueue("team", nil)
			for i, size := range c.sizes {
				got := f.admit(q, &quotaWaiter{pods: slices.Repeat([]*corev1.Pod{f.pod("p").Pod}, size), needsRoom: true, isHeld: true})
				if got == "" {
					q.released = append(q.released, work.TaskID(i+1))
				}
				if !strings.HasPrefix(got, c.want[i]) || (got == "") != (c.want[i] == "") {
					f.t.Errorf("job %d is held until %q, want %q", i, got, c.want[i])
				}
			}
		})
	}
}

// The quota is full with a running pod, and with the first pod of a gang that has just been suspended.
func TestGangKeepsItsTurnWhileTheQuotaLags(t *testing.T) {
	scenario(t, "two pods", job(2), func(f *fixture) {
		f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, 0))
		f.refreshRooms(f.t.Context())
		f.Pods.Observe(f.pod("running").RunningOn("n").Pod, false)
		pods := []*corev1.Pod{f.pod("a").Pod, f.pod("b").Pod}
		gang := &quotaWaiter{job: &waitingJob{standIns: pods[:1], suspendedAt: time.Now()}, pods: pods, needsRoom: true, isHeld: true}
		blocks := func() bool {
			q := f.newRoomQueue("team", nil)
			f.admit(q, gang)
			return q.isBlocked
		}
		unittest.Equal(f.t, "later jobs wait", blocks(), true)
		time.Sleep(quotaLag)
		unittest.Equal(f.t, "they still wait if something else has the room", blocks(), false)
	})
}

func TestSuspendedSweepPreemptsOnlyWithinItsQuota(t *testing.T) {
	scenario(t, "room for one", jobWith(deadline+`, "parallelism": 3, "completions": 9`), func(f *fixture) {
		f.Nodes.UpdateNode(kubetest.ReadyNode("n"), true /* gone */)
		f.suspendWith("a", "b", "c")
		f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, 1))
		f.tickAfter(time.Minute)
		f.expect("hold true", "hold true")
		f.api.Reply("GET resourcequotas", `{"items": []}`)
		f.tickAfter(time.Minute)
		f.expect("hold false", "hold false")
	})
}

func TestTaskIsHeldWhileItsNodesLackLabels(t *testing.T) {
	setProduct := func(f *fixture, labels map[string]string) {
		n := kubetest.ReadyNode("n")
		n.Labels = labels
		f.Nodes.UpdateNode(n, false /* gone */)
	}
	labels := map[string]string{podinfo.LabelProduct: "Tesla-T4"}
	for name, comesLate := range map[string]bool{"queued before": false, "queued meanwhile": true} {
		scenario(t, name, job(1), func(f *fixture) {
			if setProduct(f, labels); comesLate {
				setProduct(f, nil)
			}
			f.observe(f.pod("p").Gated().With(func(p *corev1.Pod) { p.Spec.NodeSelector = labels }))
			unittest.Equal(f.t, "deferred until its hold", f.queue.specs[0].Begin > 0, comesLate)
			setProduct(f, nil)
			f.resyncAfter(time.Second)
			f.resyncAfter(time.Second)
			f.expect("submit 1 pods", "hold true")
			setProduct(f, labels)
			f.resyncAfter(time.Second)
			unittest.Equal(f.t, "held", f.queue.tasks[0].Held, false)
			unittest.Equal(f.t, "its GPUs", f.groups[f.queue.tasks[0].Name].tasks[0].Request.GPUs, 1)
		})
	}
}
