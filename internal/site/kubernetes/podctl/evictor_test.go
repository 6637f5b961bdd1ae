package podctl

import (
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

func TestResumeAllContinuesAfterErrors(t *testing.T) {
	e := NewEvictor(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		switch name := path.Base(r.URL.Path); name {
		case "jobs":
			list := []string{}
			for _, name := range []string{"gone", "kept", "well"} {
				list = append(list, fmt.Sprintf(`{"metadata": {"name": %q, "namespace": "a", "annotations": {%q: "true"}}, "spec": {"suspend": true}}`, name, workload.AnnotationSuspended))
			}
			fmt.Fprintf(w, `{"apiVersion": "batch/v1", "kind": "JobList", "items": [%s]}`, strings.Join(list, ","))
		case "gone":
			http.Error(w, name, http.StatusNotFound)
		case "kept":
			http.Error(w, name, http.StatusForbidden)
		}
	}), nil, nil)
	if n, err := e.ResumeAll(t.Context(), "/apis/batch/v1/jobs"); n != 1 || kubeapi.StatusCode(err) != http.StatusForbidden {
		t.Errorf("%d jobs were resumed: %v", n, err)
	}
}

func TestWritesToPlainJob(t *testing.T) {
	for _, c := range []struct {
		name               string
		why                work.Code
		terminating, final bool
		want               []string
	}{
		{"preempted and resumed", work.Preempted, false, false, []string{"train", "status", "train"}},
		{"at its run limit", work.TimeLimitReached, false, true, []string{"train", "status"}},
		{"already evicted by a drain", work.Preempted, true, false, nil},
		{"on a lost node", work.HostLost, false, false, []string{"eviction"}},
		{"no longer part of a running task", "", false, false, []string{"eviction"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			writes := make(chan string, 10)
			api := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
				switch name := path.Base(r.URL.Path); {
				case r.Method != http.MethodGet:
					writes <- name
				case name == "v1":
					fmt.Fprint(w, `{"resources": [{"name": "jobs", "kind": "Job", "namespaced": true}]}`)
				default:
					fmt.Fprintf(w, `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "train", "uid": "j", "annotations": {"gpupool.dev/suspended": "true"}},
						"spec": {"parallelism": 2, "completions": 2, "suspend": %t}, "status": {"startTime": "2027-01-01T00:00:00Z"}}`, len(writes) > 0)
				}
			})
			p := kubetest.Pod("p", 1, 1)
			p.Namespace, p.Name = "a", "p"
			p.OwnerReferences = []metav1.OwnerReference{{APIVersion: "batch/v1", Kind: "Job", Name: "train", UID: "j", Controller: new(true)}}
			if c.terminating {
				p.DeletionTimestamp = new(metav1.Now())
			}
			e := NewEvictor(api, workload.NewOwners(api.GetJSON), slog.New(slog.DiscardHandler))
			kubetest.Must(t, e.Preempt(t.Context(), p, Eviction{Task: 1, Reason: work.Reason{Code: c.why}, NoRestart: c.final}))
			e.Resume(t.Context(), 1)
			var got []string
			for len(writes) > 0 {
				got = append(got, <-writes)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("wrote to %q, want %q", got, c.want)
			}
		})
	}
}
