package intake

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// startingQueue is a queue whose only task has just been placed.
type startingQueue struct {
	site.Queue
	cancelled chan work.TaskID
}

func (startingQueue) Adopted() []site.Adopted {
	return []site.Adopted{{Task: 1, Name: "u 1 ", Members: 1, Epoch: 1}}
}

func (startingQueue) SetRejected([]site.Rejected) {}

func (s startingQueue) Cancel(_ context.Context, id work.TaskID) error {
	s.cancelled <- id
	return nil
}

// Its task must end at once, instead of holding GPUs until the start times out.
func TestBarePodDeletedAfterPlacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := runner.ID{Task: 1, Epoch: 1}
		q := startingQueue{cancelled: make(chan work.TaskID, 1)}
		in, p := newTestIntake(nil, q), kubetest.Pod("gone", 1, 0)
		k := in.queued(site.Adopted{Task: 1, Name: "u 1 ", Queued: true}, p)
		in.Pods.Add(k.TaskPods)
		in.Pods.Observe(p, true)
		in.Pods.Register(runner.Spec{ID: id})
		in.group(k.Name).tasks = []*podTask{k}
		begins := make(chan error, 1)
		go func() {
			_, err := in.Pods.AwaitGated(t.Context(), id)
			begins <- err
		}()
		synctest.Wait()
		in.reconcileGroups(t.Context(), []string{k.Name})
		synctest.Wait()
		if len(q.cancelled) != 1 || len(begins) != 1 || <-begins == nil {
			t.Error("the task waits for a pod that will not be created")
		}
	})
}

func TestPodDeletedWhileWatchIsBroken(t *testing.T) {
	s := runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, AdoptedWorkload: "u 1 "}
	in := newTestIntake(kubetest.NewClient(t, http.NotFound), startingQueue{})
	in.Pods.Register(s)
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Name: "b", UID: "c", Annotations: map[string]string{podinfo.AnnotationMemberID: "/1.1.0"}}}
	in.Pods.NoteStarted(s.ID, p)
	for range 2 {
		in.resync(t.Context())
	}
	if in.Pods.Status(s.ID).Exit == nil {
		t.Error("a pod that is gone keeps its GPUs")
	}
}

// fullQueue is a queue with 1,000 running tasks, which rejects all submissions.
type fullQueue struct {
	site.Queue
	submitted int
}

const tasksOfOne = 1000

func (*fullQueue) Adopted() (all []site.Adopted) {
	for i := range tasksOfOne {
		all = append(all, site.Adopted{Task: work.TaskID(i + 1), Name: "u 1 /apis/apps/v1/deployments/a", Members: 1, Epoch: 1})
	}
	return all
}

func (e *fullQueue) Submit(_ context.Context, all []work.Spec) []site.Submitted {
	e.submitted += len(all)
	out := make([]site.Submitted, len(all))
	for i := range out {
		out[i].Err = work.OverLimitf("the tenant may have no more")
	}
	return out
}

func (*fullQueue) PendingReasons([]work.TaskID) map[work.TaskID]string { return nil }

func (*fullQueue) SetRejected([]site.Rejected) {}

// The owner is read once for all its pods, and rejected pods are retried with a backoff.
func TestResyncIsCheapForLargeOwners(t *testing.T) {
	asked, q := 0, &fullQueue{}
	in := newTestIntake(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/deployments/a") {
			asked++
			http.NotFound(w, r)
		}
	}), q)
	running := q.Adopted()
	for i := range running {
		running[i].Parts = []site.Part{{Ungated: true}}
	}
	in.Pods.Restore(running)
	for _, k := range in.Pods.StartTracking(q) {
		g := in.group(k.Name)
		g.tasks = append(g.tasks, &podTask{TaskPods: k})
	}
	in.resync(t.Context())
	if asked != 1 {
		t.Errorf("the owner was fetched %d times, want once", asked)
	}
	for _, m := range in.Pods.List() {
		if m.Exit == nil {
			t.Fatal("a task keeps its GPU although its owner is gone")
		}
	}

	one := corev1.PodSpec{Containers: []corev1.Container{{Resources: corev1.ResourceRequirements{Limits: corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("1")}}}}}
	name := "u 2 /apis/apps/v1/deployments/b"
	for i := range tasksOfOne {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: types.UID(fmt.Sprint(i))}, Spec: one}
		in.queued(site.Adopted{}, p)
		in.pods.edit(p.UID).group = name
		in.group(name).unassigned = append(in.group(name).unassigned, p)
	}
	in.groups[name].Gang.Size = 1
	for range 10 {
		in.resync(t.Context())
	}
	if q.submitted != tasksOfOne {
		t.Errorf("rejected pods were resubmitted %d times without backoff", q.submitted-tasksOfOne)
	}
	in.groups[name].rejectedAt = time.Now().Add(-tasksOfOne * retryPausePerPod)
	if in.resync(t.Context()); q.submitted != 2*tasksOfOne {
		t.Errorf("rejected pods were not retried after the backoff: %d submissions", q.submitted)
	}
}

// newTestIntake returns an intake on an empty cluster. api may be nil if the test calls no API server.
func newTestIntake(a *kubeapi.Client, q site.Queue) *Intake {
	log, nodes, owners := slog.New(slog.DiscardHandler), inventory.New("gpupool", nil, false), workload.NewOwners(a.GetJSON)
	pods := members.NewTable("", "gpupool", nodes, members.Callbacks{TaskEnded: func(work.TaskID) {}})
	return New(Deps{
		API: a, Nodes: nodes, Pods: pods, Binder: podctl.NewBinder(a, nodes, "", log), Evictor: podctl.NewEvictor(a, owners, log), Owners: owners,
		RemoteJobs: multicluster.New(a, pods, "", log), UpdatePod: pods.Observe, Log: log, Namespace: "gpupool", StartTimeout: time.Hour,
	}, q)
}

// queued puts pods at the gate, and returns a task of them.
func (in *Intake) queued(a site.Adopted, pods ...*corev1.Pod) *podTask {
	for _, p := range pods {
		p.Spec.SchedulingGates = []corev1.PodSchedulingGate{{Name: podinfo.Gate}}
		in.Pods.Observe(p, false)
	}
	a.Members = len(pods)
	return &podTask{TaskPods: members.NewTaskPods(a, pods)}
}

func TestAnnotationIsRetriedAfterTransientError(t *testing.T) {
	in := newTestIntake(kubetest.NewClient(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}), nil)
	for range 2 {
		if in.annotate(t.Context(), annotationUnmeasured, "nvidia.com/gpu") == nil {
			t.Error("the failed write was cached as successful")
		}
	}
}
