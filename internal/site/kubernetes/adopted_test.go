package kubernetes

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// stoppingQueue is a queue whose only task is being stopped, for the reason that code gives.
type stoppingQueue struct {
	site.Queue
	code work.Code
}

func (q stoppingQueue) StopReason(work.TaskID) (work.Reason, bool) {
	return q.code.Reasonf("its GPU is needed"), false
}

func TestIdleNotebookIsStoppedNotEvicted(t *testing.T) {
	const path = "/apis/kubeflow.org/v1/namespaces/research/notebooks/lab"
	var did []string
	c := newCluster(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		if fmt.Fprint(w, `{"metadata": {"uid": "lab"}}`); r.Method != http.MethodGet {
			did = append(did, r.Method+" "+r.URL.Path)
		}
	}), Options{})
	c.pods.StartTracking(stoppingQueue{code: work.Idle})
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "lab-0", Namespace: "research", OwnerReferences: controlledBy("kubeflow.org/v1", "Notebook", "lab")}}
	why, _ := c.pods.WhyStopping(1)
	kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1, Reason: why}))
	if len(did) == 0 || did[0] != "PATCH "+path || strings.Contains(strings.Join(did, " "), "eviction") {
		t.Errorf("preemption made the API calls %q", did)
	}
}

// A forged owner reference must not get another tenant's Job suspended.
func TestForgedOwner(t *testing.T) {
	yes := true
	for _, name := range []string{"victim", "../../other/jobs/victim"} {
		var did []string
		c := newCluster(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
			did = append(did, r.Method+" "+r.URL.Path)
			fmt.Fprint(w, `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"uid": "another"}, "spec": {"parallelism": 1, "completions": 1}}`)
		}), Options{})
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a", Namespace: "research", OwnerReferences: []metav1.OwnerReference{{APIVersion: "batch/v1", Kind: "Job", Name: name, UID: "v", Controller: &yes}}}}
		kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1}))
		if len(did) == 0 || did[len(did)-1] != "POST /api/v1/namespaces/research/pods/a/eviction" || strings.Contains(strings.Join(did, " "), "PATCH") {
			t.Errorf("%s: preemption made the API calls %q, want an eviction and no patch", name, did)
		}
	}
}

func controlledBy(version, kind, name string) []metav1.OwnerReference {
	return []metav1.OwnerReference{{APIVersion: version, Kind: kind, Name: name, UID: types.UID(name), Controller: new(true)}}
}

// TestKeepsUsersSuspension: a job that its user has suspended is not marked as gpupool's, which would resume it later.
func TestKeepsUsersSuspension(t *testing.T) {
	var did []string
	c := newCluster(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		did = append(did, r.Method)
		fmt.Fprint(w, `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"uid": "j"}, "spec": {"suspend": true, "parallelism": 2, "completions": 2}}`)
	}), Options{})
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a", Namespace: "research", OwnerReferences: controlledBy("batch/v1", "Job", "j")}}
	kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1}))
	if slices.Contains(did, http.MethodPatch) {
		t.Errorf("preemption made the API calls %q", did)
	}
}

// adopt makes a gated pod the fixture's member. Once ungated, the pod is bound at once.
func (f *fixture) adopt(b kubetest.PodBuilder) {
	f.spec.AdoptedWorkload = "group"
	f.updatePod(b.Gated().Pod.DeepCopy(), false)
	f.pods.Add(members.NewTaskPods(site.Adopted{Task: 1, Epoch: 1, Members: 1}, []*corev1.Pod{b.Pod}))
	f.stub.Reply("PATCH pods/p", b.BoundTo("n").Pod)
}

func TestAdoptedPodIsSteered(t *testing.T) {
	const nominate, ungate = "PATCH pods/p/status", "PATCH pods/p"
	pod := func() kubetest.PodBuilder { return kubetest.MakePod("p") }
	for name, c := range map[string]struct {
		pod                     kubetest.PodBuilder
		gang, staggered, pinned bool
		writes                  []string
		err                     string
	}{
		"bare pod":               {pod: pod(), writes: []string{nominate, ungate}},
		"replaceable pod":        {pod: pod().OwnedBy("apps/v1", "ReplicaSet"), writes: []string{ungate}, pinned: true},
		"larger than its lease":  {pod: pod().Requests(1, 2), err: "needs more CPU or memory"},
		"misfit in a loose gang": {pod: pod().Requests(9, 0).OfJob(), gang: true, writes: []string{ungate}},
		"late misfit":            {pod: pod().Requests(9, 0), staggered: true, writes: []string{ungate}},
		"late misfit that needs its node": {
			pod: pod().Requests(1, 99).Annotation(podinfo.AnnotationGPUs, "20GiB"), staggered: true, err: "other pods are using the CPU",
		},
	} {
		scenario(t, name, func(f *fixture) {
			f.adopt(c.pod)
			if c.gang {
				f.spec.Members = 2
			}
			if c.staggered {
				f.spec.AdoptedWorkload += podinfo.MarkStaggered
			}
			f.opts.Image = ""
			unittest.Contains(f.t, "Start", f.start(), c.err)
			f.expectWrites(c.writes...)
			unittest.Equal(f.t, "pinned", strings.Contains(f.stub.Body(ungate), "affinity"), c.pinned)
		})
	}
}

func TestUnboundPodIsEvictedOnlyIfPinnedAndRecreated(t *testing.T) {
	for name, pod := range map[string]kubetest.PodBuilder{
		"replica":   kubetest.MakePod("p").OwnedBy("apps/v1", "ReplicaSet"),
		"nominated": kubetest.MakePod("p").OfJob(),
		"bare":      kubetest.MakePod("p").Annotation(podinfo.AnnotationGPUs, "20GiB"),
	} {
		scenario(t, name, func(f *fixture) {
			f.adopt(pod)
			f.stub.Reply("PATCH pods/p", pod.BoundTo("").Unschedulable().Pod)
			kubetest.Must(f.t, f.start())
			time.Sleep(time.Minute)
			unittest.Equal(f.t, "evicted", strings.Contains(f.stub.TakeWrites(), "eviction"), name == "replica")
		})
	}
}

func TestAdoptedPodLifecycle(t *testing.T) {
	scenario(t, "its Job is suspended until it has ended", func(f *fixture) {
		f.adopt(kubetest.MakePod("p").OfJob())
		kubetest.Must(f.t, f.start())
		f.pods.StartTracking(stoppingQueue{code: work.Preempted})
		kubetest.Must(f.t, f.Stop(f.t.Context(), f.spec.ID, 0, ""))
		unittest.Contains(f.t, "after Stop", f.stub.Body("PATCH jobs/owner"), `"suspend":true`)
		f.stub.Reply("GET jobs/owner", kubetest.Owner("batch/v1", "Job", `"spec": {"suspend": true}, "metadata": {"annotations": {"gpupool.dev/suspended": "true"}}`))
		f.updatePod(kubetest.MakePod("p").OfJob().Adopted(0).Pod, true)
		synctest.Wait()
		unittest.Contains(f.t, "after its end", f.stub.Body("PATCH jobs/owner"), `"suspend":false`)
		f.stub.TakeWrites()
		kubetest.Must(f.t, f.Forget(f.t.Context(), f.spec.ID))
		f.expectWrites()
	})
	scenario(t, "ungating fails in the background", func(f *fixture) {
		f.adopt(kubetest.MakePod("p"))
		f.stub.Reply("PATCH pods/p", http.StatusServiceUnavailable)
		kubetest.Must(f.t, f.start())
		f.stub.Reply("PATCH pods/p", http.StatusBadRequest)
		status, err := f.Wait(f.t.Context(), f.spec.ID)
		kubetest.Must(f.t, err)
		unittest.Contains(f.t, "exit", status.Exit.LostReason, "cannot ungate pod team/p")
	})
	for _, status := range []int{http.StatusOK, http.StatusNotFound, http.StatusBadRequest} {
		scenario(t, fmt.Sprint("ungating its replacement returns ", status), func(f *fixture) {
			f.updatePod(kubetest.MakePod("failed").OfJob().Adopted(0).Exited(1).Pod, false)
			f.adopt(kubetest.MakePod("p").OfJob())
			if status != http.StatusOK {
				f.stub.Reply("PATCH pods/p", status)
			}
			f.startReplacement(f.t.Context(), f.spec)
			synctest.Wait()
			unittest.Equal(f.t, "requeued", f.pods.Status(f.spec.ID).Exit != nil, status == http.StatusBadRequest)
		})
	}
}

// The scheduler has no reason to give once it has removed a deleted node, so the node's own state must decide.
func TestUsersPolicyDecidesAboutALostNode(t *testing.T) {
	const policy = `"podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}]}`
	for lost, writes := range map[bool]string{false: "PATCH pods/p, POST pods/p/eviction", true: "POST pods/p/eviction"} {
		scenario(t, fmt.Sprint("lost: ", lost), func(f *fixture) {
			f.stub.Reply("GET jobs/owner", kubetest.Owner("batch/v1", "Job", `"spec": {"parallelism": 2, "completions": 9, `+policy+`}`))
			f.adopt(kubetest.MakePod("p").OfJob())
			kubetest.Must(f.t, f.start())
			f.updatePod(kubetest.MakePod("p").OfJob().Adopted(0).RunningOn("n").Pod, false)
			f.nodes.UpdateNode(kubetest.ReadyNode("n"), lost)
			synctest.Wait()
			f.stub.TakeWrites()
			kubetest.Must(f.t, f.Stop(f.t.Context(), f.spec.ID, 0, ""))
			f.expectWrites(writes)
		})
	}
}
