package kubernetes

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
)

// idle is a line whose only task was just found to idle.
type idle struct{ site.Queue }

func (idle) WhyStopping(work.TaskID) (work.Reason, bool) {
	return work.Reasonf(work.Idle, "its GPU was idle"), false
}

// TestStopsNotebook: a notebook that idles is stopped, and not evicted, also if it did not idle when all was compared last.
func TestStopsNotebook(t *testing.T) {
	const path = "/apis/kubeflow.org/v1/namespaces/research/notebooks/lab"
	var did []string
	c := newCluster(kubetest.Answering(t, func(w http.ResponseWriter, r *http.Request) {
		if fmt.Fprint(w, `{"metadata": {"uid": "lab"}}`); r.Method != http.MethodGet {
			did = append(did, r.Method+" "+r.URL.Path)
		}
	}), Options{})
	c.pods.Open(idle{})
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "lab-0", Namespace: "research", OwnerReferences: controlledBy("kubeflow.org/v1", "Notebook", "lab")}}
	why, _ := c.pods.WhyStopping(1)
	kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1, Why: why}))
	if len(did) == 0 || did[0] != "PATCH "+path || strings.Contains(strings.Join(did, " "), "eviction") {
		t.Errorf("it was stopped by %q", did)
	}
}

// TestForgedOwner: a pod that names another's job as its owner, by a name that leads there, never has it suspended.
func TestForgedOwner(t *testing.T) {
	yes := true
	for _, name := range []string{"victim", "../../other/jobs/victim"} {
		var did []string
		c := newCluster(kubetest.Answering(t, func(w http.ResponseWriter, r *http.Request) {
			did = append(did, r.Method+" "+r.URL.Path)
			fmt.Fprint(w, `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"uid": "another"}, "spec": {"parallelism": 1, "completions": 1}}`)
		}), Options{})
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a", Namespace: "research", OwnerReferences: []metav1.OwnerReference{{APIVersion: "batch/v1", Kind: "Job", Name: name, UID: "v", Controller: &yes}}}}
		kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1}))
		if len(did) == 0 || did[len(did)-1] != "POST /api/v1/namespaces/research/pods/a/eviction" || strings.Contains(strings.Join(did, " "), "PATCH") {
			t.Errorf("%s: it was taken back by %q", name, did)
		}
	}
}

func controlledBy(version, kind, name string) []metav1.OwnerReference {
	return []metav1.OwnerReference{{APIVersion: version, Kind: kind, Name: name, UID: types.UID(name), Controller: new(true)}}
}

// TestKeepsUsersSuspension: a job that its user has suspended is not marked as gpupool's, which would resume it later.
func TestKeepsUsersSuspension(t *testing.T) {
	var did []string
	c := newCluster(kubetest.Answering(t, func(w http.ResponseWriter, r *http.Request) {
		did = append(did, r.Method)
		fmt.Fprint(w, `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"uid": "j"}, "spec": {"suspend": true, "parallelism": 2, "completions": 2}}`)
	}), Options{})
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a", Namespace: "research", OwnerReferences: controlledBy("batch/v1", "Job", "j")}}
	kubetest.Must(t, c.evictor.Preempt(t.Context(), p, podctl.Eviction{Task: 1}))
	if slices.Contains(did, http.MethodPatch) {
		t.Errorf("it was stopped by %q", did)
	}
}
