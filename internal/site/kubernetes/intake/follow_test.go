package intake

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRunningPodsAreFollowed(t *testing.T) {
	scenario(t, "rejected by kube-scheduler", job(1), func(f *fixture) {
		f.start("a")
		f.observe(f.member("a", 0).Unschedulable().With(func(p *corev1.Pod) { p.Status.NominatedNodeName = "n" }))
		f.resyncAfter(2 * time.Minute)
		f.expect(`rebind to ""`, `status "pod a: no node fits"`)
		unittest.Contains(f.t, "patch", f.api.Body("PATCH pods/a/status"), `"nominatedNodeName":""`)
	})
	scenario(t, "surplus GPUs", job(1), func(f *fixture) {
		f.start("a")
		f.queue.tasks[0].Parts = []site.Part{{Host: "n", Slices: make([]driver.Slice, 4)}}
		f.resyncAfter(0)
		f.expect("trim to 1")
	})
}

func TestDisruptionBudgets(t *testing.T) {
	for name, c := range map[string]struct {
		owner     owner
		namespace string
		allowed   int
		protected bool
	}{
		"exhausted":       {replicaSet(1), "team", 0, true},
		"allows one":      {replicaSet(1), "team", 1, false},
		"other namespace": {replicaSet(1), "other", 0, false},
		"suspendable":     {job(1), "team", 0, false},
	} {
		scenario(t, name, c.owner, func(f *fixture) {
			f.start("a")
			f.api.Reply("GET poddisruptionbudgets", fmt.Sprintf(
				`{"items": [{"metadata": {"namespace": %q}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": %d}}]}`, c.namespace, c.allowed))
			f.resyncAfter(0)
			unittest.Equal(f.t, "within a second of the last read", f.queue.protected, nil)
			time.Sleep(time.Second)
			f.create("preemptor")
			unittest.Equal(f.t, "protected", f.queue.protected[1], c.protected)
			f.api.Reply("GET poddisruptionbudgets", http.StatusServiceUnavailable)
			f.resyncAfter(time.Second)
			unittest.Equal(f.t, "protected after a failed read", f.queue.protected[1], c.protected)
		})
	}
}

func TestPodsAreHandedBack(t *testing.T) {
	scenario(t, "the namespace loses its label", replicaSet(2), func(f *fixture) {
		f.api.Reply("GET namespaces", `{"items": [{"metadata": {"name": "team"}}]}`)
		f.DetachFromTask = func(_ context.Context, p *corev1.Pod) error {
			f.queue.record("disown %s", p.Name)
			return nil
		}
		f.start("running")
		f.create("queued")
		f.resyncAfter(0)
		f.api.Reply("GET namespaces", http.StatusForbidden)
		f.syncNamespaces(f.t.Context())
		f.expect("submit 1 pods")
		f.api.Reply("GET namespaces", "{}")
		f.syncNamespaces(f.t.Context())
		f.expect("disown running", "hold true", "cancel")
		f.expectWrites("PATCH pods/queued")
	})
	scenario(t, "gpupool is uninstalled", job(1), func(f *fixture) {
		f.create("a")
		f.api.Reply("GET gpupool", http.StatusNotFound)
		f.resyncAfter(0)
		f.expect("submit 1 pods", "cancel")
		f.expectWrites("PATCH pods/a")
	})
}
