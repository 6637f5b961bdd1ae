package members

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestUnseen(t *testing.T) {
	f := newFixture(2).see(jobPod(1))
	p := jobPod(0).Pod
	f.NoteStarted(memberID(0), p)
	for i, want := range [][]*corev1.Pod{nil, {p}, {p}} {
		unittest.Equal(t, fmt.Sprint("resync ", i), f.UnobservedPods(10), want)
	}
}

func TestLeaseFollowsMisplacedPod(t *testing.T) {
	f := newFixture(4).see(jobPod(0).BoundTo("other"), jobPod(1).BoundTo("n"), jobPod(2))
	f.task.Request.QuotaOnlyMilli = 1000
	owner := memberID(0).Owner()
	unittest.Equal(t, "the intake is notified", f.TakeChanges().Misplaced, true)
	bindings, _ := f.ReleaseMisplaced()
	unittest.Equal(t, "bindings", bindings, []site.Binding{{Owner: owner, Host: "other", Request: &work.Request{GPUs: 1, Members: 4}}})
	f.Rebind(map[work.Owner]site.Part{owner: {Host: "other", Slices: make([]driver.Slice, 1)}})
	bindings, _ = f.ReleaseMisplaced()
	unittest.Equal(t, "bindings after Rebind", bindings, nil)
}

func TestTrim(t *testing.T) {
	f := newFixture(3).see(jobPod(0).Requests(2, 0).BoundTo("n"), jobPod(1).BoundTo("n"))
	two := make([]driver.Slice, 2)
	f.task.Parts = []site.Part{{Host: "n", Slices: two}, {Host: "n", Slices: two}, {Host: "n", Slices: two, SucceededEarly: true}}
	unittest.Equal(t, "bindings", f.Trim(f.task), []site.Binding{
		{Owner: memberID(1).Owner(), KeepGPUs: new(1)},
		{Owner: memberID(2).Owner(), KeepGPUs: new(0)},
	})
}

func TestTroubles(t *testing.T) {
	initializing := func(p *corev1.Pod) {
		p.Spec.InitContainers = make([]corev1.Container, 1)
		p.Status.InitContainerStatuses = []corev1.ContainerStatus{{Name: "fetch", State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}
	}
	for want, pod := range map[string]kubetest.PodBuilder{
		"":                                jobPod(0).RunningOn("n"),
		"it exited with code 2":           jobPod(0).Exited(2),
		"its node lost is unreachable":    jobPod(0).RunningOn("lost"),
		"no node fits":                    jobPod(0).Unschedulable(),
		"ErrImagePull: denied":            jobPod(0).Waiting("ErrImagePull", "denied"),
		"init container fetch is running": jobPod(0).With(initializing),
	} {
		unittest.Contains(t, "status", newFixture(2).see(pod).StallReasons()[1].Text, want)
	}
	f := newFixture(1).see(jobPod(0).Waiting("CrashLoopBackOff", ""))
	unittest.Contains(t, "wait reason", f.Status(memberID(0)).WaitReason, "CrashLoopBackOff after 0 restarts")
}

func TestStranded(t *testing.T) {
	stranded := jobPod(0).RunningOn("lost").Terminating()
	f := newFixture(3).see(stranded, jobPod(1).RunningOn("lost"), jobPod(2).RunningOn("n").Terminating())
	unittest.Equal(t, "stranded", f.TerminatingOnUnreachableNodes(), []*corev1.Pod{stranded.Pod})
}

func TestExceeding(t *testing.T) {
	greedy := jobPod(0).ClaimTemplate("t")
	f := newFixture(3).see(greedy, jobPod(1).ClaimTemplate("t"), jobPod(2).ClaimTemplate("t").Terminating())
	unittest.Equal(t, "exceeding", f.OverAllocated(map[types.UID]int{"p0": 2000, "p1": 1000, "p2": 2000}), []*corev1.Pod{greedy.Pod})
}

// initIn gives a bound pod one init container in some state.
func initIn(state corev1.ContainerState, restart *corev1.ContainerRestartPolicy) kubetest.PodBuilder {
	return jobPod(0).BoundTo("n").With(func(p *corev1.Pod) {
		p.Spec.InitContainers = []corev1.Container{{Name: "fetch", RestartPolicy: restart}}
		p.Status.InitContainerStatuses = []corev1.ContainerStatus{{Name: "fetch", State: state}}
	})
}

func TestLongDownloadLeavesTimeForTheImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(2).see(initIn(corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}, nil))
		f.members[memberID(1)].awaitingCreation = true
		time.Sleep(10 * time.Hour)
		unittest.Equal(t, "during the download", f.Overdue(f.task, 5*time.Minute, false).Reason, "")
		f.see(initIn(corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{FinishedAt: metav1.Now()}}, nil))
		time.Sleep(30 * time.Minute)
		unittest.Equal(t, "during the pull", f.Overdue(f.task, 5*time.Minute, false).Reason, "")
		time.Sleep(time.Second)
		unittest.Equal(t, "after it", f.Overdue(f.task, 5*time.Minute, false).Reason, "pod p0 has not started after 30m")
	})
}

func TestOverdue(t *testing.T) {
	const timeout = 10 * time.Minute
	running := corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}
	crashing := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}}
	always := new(corev1.ContainerRestartPolicyAlways)
	for name, c := range map[string]struct {
		pod    kubetest.PodBuilder
		wait   time.Duration
		change func(*fixture)
		want   string
	}{
		"in time":                {pod: jobPod(0), wait: timeout},
		"slow":                   {pod: jobPod(0), wait: timeout + 1, want: "pod p0 has not started after 10m"},
		"stuck":                  {pod: jobPod(0).Unschedulable(), wait: 2 * time.Minute, want: "no node fits"},
		"only a sidecar runs":    {pod: initIn(running, always), wait: time.Hour + 1, want: "has not started after 1h"},
		"stuck behind a sidecar": {pod: initIn(running, always).Waiting("ImagePullBackOff", "denied"), wait: 2 * time.Minute, want: "denied"},
		"init container crashes": {pod: initIn(crashing, nil), wait: timeout + 1, want: "has not started after 10m"},
		"stopped":                {pod: jobPod(0), wait: time.Hour, change: func(f *fixture) { f.AbortBinding(memberID(0)) }},
		"loose gang that runs":   {pod: jobPod(0), wait: time.Hour, change: func(f *fixture) { f.see(jobPod(1).RunningOn("n")).task.Inferred = true }},
		"holds no GPUs": {pod: jobPod(0), wait: time.Hour, change: func(f *fixture) {
			f.Rebind(map[work.Owner]site.Part{memberID(0).Owner(): {}, memberID(1).Owner(): {}})
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(2).see(c.pod)
			if c.change != nil {
				c.change(f)
			}
			time.Sleep(c.wait)
			unittest.Contains(t, name, f.Overdue(f.task, timeout, false).Reason, c.want)
		})
	}
}
