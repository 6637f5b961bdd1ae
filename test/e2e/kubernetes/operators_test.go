package kubernetes

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// operatorKind is a file of testdata/kubernetes/operators. Each makes two GPU pods.
type operatorKind struct {
	name, collection string
	gpus, reserved   int    // that its pods use, and that its task is placed with
	done             string // in its JSON once it has finished; "" for a service, which is deleted instead
}

// startTimeout is kubernetes.start_timeout in this test.
const startTimeout = 2 * time.Minute

// TestUpstreamOperators runs two workloads of each kind, by the real controllers, on a node that has GPUs for one and a
// half. Both must finish without gpupool, with it, when each team is guaranteed too little for its workload, and when the
// second reclaims its guarantee, and when the second waits under a ResourceQuota. With gpupool, neither may hold a part of its GPUs.
func TestUpstreamOperators(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	c := newCluster(t, 0)
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	t.Cleanup(cancel)
	c.ctx = ctx
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Upstream)) // first, because it installs the CRD of RayJobs
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Operators))
	c.restartWith(fmt.Sprintf("kubernetes: {start_timeout: %s}", startTimeout))
	pool := c.Ready(c.ctx)
	for _, kind := range []operatorKind{
		{"pytorchjob", "kubeflow.org/v1/%s/pytorchjobs", 2, 2, `"type":"Succeeded"`},
		{"tfjob", "kubeflow.org/v1/%s/tfjobs", 3, 4, `"type":"Succeeded"`},
		{"mpijob", "kubeflow.org/v2beta1/%s/mpijobs", 2, 2, `"type":"Succeeded"`},
		{"jobset", "jobset.x-k8s.io/v1alpha2/%s/jobsets", 2, 2, `"type":"Completed"`},
		{"trainjob", "trainer.kubeflow.org/v1alpha1/%s/trainjobs", 2, 2, `"type":"Complete"`},
		{"rayjob", "ray.io/v1/%s/rayjobs", 2, 2, `"jobDeploymentStatus":"Complete"`},
		{"raycluster", "ray.io/v1/%s/rayclusters", 2, 2, ""},
		{"leaderworkerset", "leaderworkerset.x-k8s.io/v1/%s/leaderworkersets", 2, 2, ""},
	} {
		for _, mode := range []string{"unmanaged", "managed", "guaranteed", "reclaimed", "quota"} {
			t.Run(kind.name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				ctx, cancel := context.WithTimeout(c.ctx, 5*time.Minute)
				defer cancel()
				x := &contest{realCluster: &realCluster{c.Plane, &harness.Server{T: t, Data: c.Data}, ctx}, pool: pool, kind: kind, mode: mode, partial: map[string]time.Time{}}
				x.run()
			})
		}
	}
}

// contest is two workloads in two namespaces, on a node of their own.
type contest struct {
	*realCluster
	pool    *client.Client
	kind    operatorKind
	mode    string
	partial map[string]time.Time // since when a namespace's workload has run in part
}

func (x *contest) run() {
	node := x.kind.name + "-" + x.mode
	first, second := node+"-a", node+"-b"
	defer func() {
		if x.T.Failed() {
			ctx, cancel := context.WithTimeout(x.T.Context(), time.Minute) // The case's own deadline may have passed.
			defer cancel()
			x.ctx = ctx
			for _, namespace := range []string{first, second} {
				job, err := x.Call(ctx, http.MethodGet, "/apis/"+fmt.Sprintf(x.kind.collection, "namespaces/"+namespace)+"/work", nil)
				x.T.Logf("the job of %s: %s (error %v)", namespace, job, err)
			}
			log, _ := os.ReadFile(x.File(controlplane.Upstream + ".log"))
			for line := range strings.Lines(string(log)) {
				if strings.Contains(line, node) {
					x.T.Log("the operator:", strings.TrimSpace(line))
				}
			}
			said, _ := x.gpupool("ps", "--all")
			x.T.Logf("%s\npods: %+v\n%+v", said, x.pods(first), x.pods(second))
		}
	}()
	x.labelledNode(node, x.kind.gpus+1, object{"case": node})
	x.until("the node is known", func() bool { return x.countGPUs(x.pool, func(g apitype.GPU) bool { return g.Host == node }) > 0 })
	guarantees := map[string][2]int{"guaranteed": {1, 1}, "reclaimed": {0, x.kind.reserved}}[x.mode]
	for i, namespace := range []string{first, second} {
		if x.mode == "unmanaged" {
			x.create("v1", "Namespace", namespace, object{})
		} else {
			x.manageNamespace(namespace)
			_, err := x.pool.PutTenant(x.ctx, namespace, apitype.TenantSpec{Guarantee: float64(guarantees[i])})
			harness.Must(x.T, err)
		}
	}
	if x.mode == "quota" {
		(&team{realCluster: x.realCluster, name: second}).quota("pods", object{"hard": object{"pods": 100}})
	}
	x.submit(first, node)
	x.until("the first runs", func() bool { return x.running(first) == 2 })
	x.submit(second, node)
	switch x.mode {
	case "reclaimed":
		x.until("the second has replaced all of the first", func() bool { return x.running(second) == 2 && x.running(first) == 0 })
		first, second = second, first
	case "quota":
		maySuspend := !strings.HasPrefix(x.kind.name, "ray") && x.kind.name != "leaderworkerset"
		x.until("the second waits, without pods if it may be suspended", func() bool {
			job, err := x.Call(x.ctx, http.MethodGet, "/apis/"+fmt.Sprintf(x.kind.collection, "namespaces/"+second)+"/work", nil)
			harness.Must(x.T, err)
			return strings.Contains(string(job), "gpupool.dev/queued") == maySuspend && len(x.pods(second)) == 0 == maySuspend
		})
	case "managed", "guaranteed":
		x.until("the second is queued", func() bool {
			queued, err := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: second, States: []string{"queued"}}))
			return err == nil && len(queued) == 1
		})
		if a, b := x.running(first), x.running(second); a != 2 || b != 0 {
			x.T.Fatalf("%d and %d pods run, wanted 2 and 0", a, b)
		}
	}
	x.complete(first)
	x.until("the other runs", func() bool { return x.running(second) == 2 })
	x.complete(second)
	x.until("no task is left", func() bool {
		a, errA := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: first, States: []string{"active"}}))
		b, errB := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: second, States: []string{"active"}}))
		return x.mode == "unmanaged" || errA == nil && errB == nil && len(a)+len(b) == 0
	})
}

func (x *contest) submit(namespace, node string) {
	text, err := os.ReadFile("../../../testdata/kubernetes/operators/" + x.kind.name + ".yaml")
	harness.Must(x.T, err)
	filled := strings.NewReplacer("$NAMESPACE", namespace, "$CASE", node).Replace(string(text))
	harness.Must(x.T, x.Apply(x.ctx, fstest.MapFS{"work.yaml": {Data: []byte(filled)}}, "work.yaml"))
}

// running counts a workload's running GPU pods, and fails if gpupool has let it run in part for too long.
func (x *contest) running(namespace string) (n int) {
	var all corev1.PodList
	x.list("/api/v1/namespaces/"+namespace+"/pods", &all)
	for i := range all.Items {
		if p := &all.Items[i]; p.Status.Phase == corev1.PodRunning && !p.Spec.Containers[0].Resources.Limits.Name("nvidia.com/gpu", "").IsZero() {
			n++
		}
	}
	switch since, was := x.partial[namespace]; {
	case n != 1 || x.mode == "unmanaged":
		delete(x.partial, namespace)
	case !was:
		x.partial[namespace] = time.Now()
	case time.Since(since) > startTimeout:
		x.T.Fatalf("%s has held a part of its GPUs for longer than the start timeout", namespace)
	}
	return n
}

// complete lets a workload's programs end well, and waits until its operator says so.
func (x *contest) complete(namespace string) {
	path := "/apis/" + fmt.Sprintf(x.kind.collection, "namespaces/"+namespace) + "/work"
	if x.kind.done == "" {
		_, err := x.Call(x.ctx, http.MethodDelete, path+"?propagationPolicy=Background", nil)
		harness.Must(x.T, err)
		return
	}
	x.until(namespace+" has finished", func() bool {
		text, err := x.Call(x.ctx, http.MethodGet, path, nil)
		harness.Must(x.T, err)
		// A launcher from before a suspension has lost its workers, and cannot succeed. If its Job completes while it is
		// suspended, mpi-operator 0.8.2 fails for good to clear that Job's start time.
		launcherWorks := strings.Contains(string(text), `"status":"True","type":"Running"`)
		for _, p := range x.pods(namespace) {
			annotation := map[bool]string{true: "job-done", false: "done"}[x.kind.name == "rayjob"]
			if p.Status.Phase == "Running" && (x.kind.name != "mpijob" || launcherWorks && strings.Contains(p.Metadata.Name, "launcher")) {
				x.Call(x.ctx, http.MethodPatch, "/api/v1/namespaces/"+namespace+"/pods/"+p.Metadata.Name, object{"metadata": object{"annotations": object{annotation: "yes"}}}) //nolint:errcheck // it may be gone
			}
		}
		if strings.Contains(string(text), `"type":"Failed"`) {
			x.T.Fatalf("it has failed: %s", text)
		}
		return strings.Contains(string(text), x.kind.done)
	})
}
