package intake

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// quotaQueue is a queue whose first six tasks are blocked by their tenant's quota limit.
type quotaQueue struct{ site.Queue }

func (quotaQueue) NeedsCapacity(id work.TaskID) bool { return id > 6 }

func (quotaQueue) Headroom(string) (string, int) { return "a", 3000 }

func (quotaQueue) TeamHeadroom(string) (string, int) { return "", math.MaxInt }

// teamQueue has a tenant without a limit for each namespace, all in one team.
type teamQueue struct{ site.Queue }

func (teamQueue) NeedsCapacity(work.TaskID) bool { return true }

func (teamQueue) Headroom(namespace string) (string, int) { return namespace, math.MaxInt }

func (teamQueue) TeamHeadroom(string) (string, int) { return "team/vision", 2000 }

func TestPlaceholdersOfTeamMatesStayWithinTheirLimit(t *testing.T) {
	in := newTestIntake(nil, teamQueue{})
	in.MaxScaleUpGPUs, in.groups["a"] = 100, &group{}
	for i := range 5 {
		oneGPU := corev1.ResourceRequirements{Limits: corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("1")}}
		p := &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{UID: types.UID(fmt.Sprint(i)), Namespace: fmt.Sprint("mate", i)},
			Spec:       corev1.PodSpec{Containers: []corev1.Container{{Resources: oneGPU}}},
		}
		in.groups["a"].tasks = append(in.groups["a"].tasks, in.queued(site.Adopted{Task: work.TaskID(i + 1), Queued: true}, p))
	}
	if n := len(in.wantedPlaceholders(in.queuedGangs())); n != 2 {
		t.Errorf("%d placeholders under a team's limit of 2", n)
	}
}

// TestPlaceholders checks that tasks at their limit are skipped, that the others together stay within it, that an
// earlier release's placeholder is replaced, and that a rejected one does not hold up the rest.
func TestPlaceholders(t *testing.T) {
	var did []string
	in := newTestIntake(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.Method {
		case http.MethodGet:
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "PodList", "items": [{"metadata": {"name": "gpupool-room-8", "namespace": "gpupool"}, "status": {"phase": "Failed"}}]}`)
		case http.MethodDelete:
			did = append(did, "delete "+r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:])
		case http.MethodPost:
			var x runtime.Unknown
			var p corev1.Pod
			body, err := io.ReadAll(r.Body)
			kubetest.Must(t, err)
			kubetest.Must(t, x.Unmarshal(body[4:])) // after the mark of protobuf
			kubetest.Must(t, p.Unmarshal(x.Raw))
			if p.Name == "gpupool-room-6" || p.Spec.Containers[0].Resources.Claims != nil {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			did = append(did, "create "+p.Name)
		}
	}), quotaQueue{})
	in.MaxScaleUpGPUs, in.groups["a"] = 100, &group{}
	for i := range 10 {
		uid := types.UID(fmt.Sprint(i))
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: uid}, Spec: corev1.PodSpec{Containers: []corev1.Container{{Resources: corev1.ResourceRequirements{
			Limits: corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("1")}, Claims: []corev1.ResourceClaim{{Name: "wire"}},
		}}}}}
		in.groups["a"].tasks = append(in.groups["a"].tasks, in.queued(site.Adopted{Task: work.TaskID(i + 1), Queued: true}, p))
	}
	in.syncPlaceholders(t.Context(), in.queuedGangs())
	slices.Sort(did[1:])
	if want := []string{"delete gpupool-room-8", "create gpupool-room-7", "create gpupool-room-8"}; !slices.Equal(did, want) {
		t.Errorf("%q, wanted %q", did, want)
	}
}
