package members

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// fixture is a table with task 1, whose members have each been given one GPU of the node "n" and have no pods yet.
type fixture struct {
	*Table
	task      *TaskPods
	reactions []string
}

func memberID(i int) runner.ID { return runner.ID{Task: 1, Epoch: 1, Member: i} }

func newFixture(size int) *fixture {
	f := &fixture{task: NewTaskPods(site.Adopted{Task: 1, Epoch: 1, Members: size}, nil)}
	f.Table = NewTable("", "team", inventory.New("team", nil, false), Callbacks{
		TaskEnded:        func(work.TaskID) { f.reactions = append(f.reactions, "task ended") },
		NodeFault:        func(*corev1.Pod, string) { f.reactions = append(f.reactions, "node fault") },
		StartReplacement: func(context.Context, runner.Spec) { f.reactions = append(f.reactions, "replacement") },
	})
	f.nodes.UpdateNode(kubetest.ReadyNode("n"), false)
	f.StartTracking(struct{ site.Queue }{})
	f.Add(f.task)
	for i := range size {
		f.Register(runner.Spec{ID: memberID(i), AdoptedWorkload: "group", Host: "n", Devices: []string{fmt.Sprint("n/", i)}, Members: size})
	}
	return f
}

// jobPod is the pod of a member, as created by a Job.
func jobPod(i int) kubetest.PodBuilder {
	return kubetest.MakePod(fmt.Sprint("p", i)).OfJob().Adopted(i)
}

// ownPod is the pod of member 0, as created by gpupool.
func ownPod() kubetest.PodBuilder { return kubetest.MakePod("p0").Member(0) }

// see reports pods to the table, and makes the first pod of each member its pod in the task.
func (f *fixture) see(pods ...kubetest.PodBuilder) *fixture {
	for _, b := range pods {
		if id, ours := f.MemberIDOf(b.Pod); ours && f.members[id] != nil && f.members[id].pod == nil {
			f.task.pods[id.Member] = b.Pod.UID
		}
		f.Observe(b.Pod, false)
	}
	return f
}

// exit returns the exit of a member without its time, or nil.
func (f *fixture) exit(i int) *runner.Exit {
	x := f.Status(memberID(i)).Exit
	if x != nil {
		x = new(*x)
		x.Ended = time.Time{}
	}
	return x
}

func cancelled(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return ctx
}

func TestFreeRefusesWhilePodRuns(t *testing.T) {
	f := newFixture(1).see(ownPod().RunningOn("n").Annotation(podinfo.AnnotationGPUNumbers, "2,3"))
	owner := memberID(0).Owner()
	unittest.Contains(t, "Free", f.Free(owner), "pod p0 still has the GPUs")
	unittest.Equal(t, "GPUs while it runs", f.nodes.Assignments()[owner].GPUs, []string{"n/2", "n/3"})
	f.see(ownPod().Exited(0))
	kubetest.Must(t, f.Free(owner))
	unittest.Equal(t, "assignments afterwards", len(f.nodes.Assignments()), 0)
}

func TestExits(t *testing.T) {
	const rejected = "the kubelet of node n rejected its pod (OutOfcpu): "
	terminated := &runner.Exit{Code: 143, Signal: "SIGTERM"}
	failInit := func(p *corev1.Pod) {
		p.Status.InitContainerStatuses, p.Status.ContainerStatuses = p.Status.ContainerStatuses, nil
	}
	for name, c := range map[string]struct {
		pod              kubetest.PodBuilder
		stopped, deleted bool
		want             *runner.Exit
	}{
		"own, failed":      {pod: ownPod().Exited(3), want: &runner.Exit{Code: 3}},
		"own, init failed": {pod: ownPod().Exited(3).With(failInit), want: &runner.Exit{Code: 3, LostReason: "its init container task exited with code 3"}},
		"own, no image":    {pod: ownPod().Waiting("ImagePullBackOff", ""), want: &runner.Exit{Code: 125}},
		"own, rejected":    {pod: ownPod().Failed("OutOfcpu"), want: &runner.Exit{KilledExternally: true, LostReason: rejected}},
		"own, deleted":     {pod: ownPod(), deleted: true, want: &runner.Exit{LostReason: "its pod was deleted"}},
		"own, stopped":     {pod: ownPod(), stopped: true, deleted: true, want: terminated},
		"bare, rejected":   {pod: ownPod().Adopted(0).Failed("OutOfcpu"), want: &runner.Exit{LostReason: rejected}},
		"Job, succeeded":   {pod: jobPod(0).Exited(0), want: &runner.Exit{}},
		"Job, stopped":     {pod: jobPod(0).Exited(1), stopped: true, want: terminated},
		"Job, failed":      {pod: jobPod(0).Exited(1)},
		"Job, deleted":     {pod: jobPod(0), deleted: true},
		"Job, no image":    {pod: jobPod(0).Waiting("ImagePullBackOff", "")},
	} {
		f := newFixture(1)
		if c.stopped {
			f.AbortBinding(memberID(0))
		}
		f.Observe(c.pod.BoundTo("n").Pod, c.deleted)
		unittest.Equal(t, name, f.exit(0), c.want)
		unittest.Equal(t, name+": task ended", slices.Contains(f.reactions, "task ended"), c.want != nil)
	}
}

func TestGangEndsWithItsLastMember(t *testing.T) {
	f := newFixture(2).see(jobPod(0).Exited(0))
	places, _ := f.UnfinishedMembers(f.task)
	unittest.Equal(t, "places", places, 1)
	unittest.Equal(t, "after one exit", f.reactions, nil)
	f.FailStart(memberID(1), errors.New("timeout"))
	unittest.Equal(t, "exit", f.exit(1), &runner.Exit{KilledExternally: true, LostReason: "timeout"})
	unittest.Equal(t, "after both", f.reactions, []string{"task ended"})
}

func TestStop(t *testing.T) {
	f := newFixture(4).see(jobPod(0).RunningOn("n"), jobPod(1).Exited(7))
	f.members[memberID(3)].awaitingCreation = true
	for i, want := range []struct {
		hasPod bool
		err    string
		exit   *runner.Exit
	}{
		{hasPod: true},
		{exit: &runner.Exit{Code: 7}},
		{err: "its pod is being created"},
		{exit: &runner.Exit{Code: 143, Signal: "SIGTERM"}},
		{exit: &runner.Exit{LostReason: "its pod does not exist"}},
	} {
		name := fmt.Sprint("member ", i)
		pod, _, err := f.Stop(memberID(i))
		unittest.Equal(t, name, pod != nil, want.hasPod)
		unittest.Contains(t, name, err, want.err)
		unittest.Equal(t, name, f.exit(i), want.exit)
	}
	unittest.Equal(t, "the task's pods", f.task.pods, make([]types.UID, 4))
}

func TestBeginIsIdempotent(t *testing.T) {
	p := ownPod()
	pod, known := newFixture(1).see(p).Register(runner.Spec{ID: memberID(0)})
	if !known || pod != p.Pod {
		t.Errorf("got %v, %t; want the existing pod", pod, known)
	}
}

func TestForget(t *testing.T) {
	f := newFixture(2).see(ownPod())
	_, _, _, err := f.Forget(memberID(0))
	unittest.Contains(t, "a live pod", err, "still running")

	for i := range maxEndedPods {
		ended := kubetest.MakePod(fmt.Sprint("old", i)).Member(9)
		ended.Pod.Labels[podinfo.LabelEnded] = "true"
		f.see(ended)
	}
	f.see(ownPod().Waiting("InvalidImageName", "bad tag"))
	_, began, oldest, err := f.Forget(memberID(0))
	if began || oldest != "team/old0" || err != nil {
		t.Errorf("got began %t, oldest %q, %v", began, oldest, err)
	}
	why, err := f.AwaitOutput(t.Context(), memberID(0), true)
	kubetest.Must(t, err)
	unittest.Equal(t, "output", why, "InvalidImageName: bad tag")

	f.FailWithoutPod(memberID(1), errors.New("no image"))
	_, _, _, err = f.Forget(memberID(1))
	kubetest.Must(t, err)
	unittest.Equal(t, "members left", len(f.List()), 1)
}
