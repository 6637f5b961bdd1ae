package kubernetes

import (
	"context"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

const dayTwoConfig = `queue: {min_runtime: 0s}
pools: [{name: default, time_limits: [{tenants: [limited], max_run: 3s}]}]
tenants:
- {name: owner, guarantee_gpus: 1}
`

// TestKubernetesDayTwo runs cases side by side, each on a node of its own with two GPUs.
func TestKubernetesDayTwo(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	c.Ready(c.ctx)
	c.StopWith(syscall.SIGTERM)
	harness.Must(t, os.WriteFile(c.Flags[2], []byte(dayTwoConfig), 0o600))
	c.Start()
	pool := c.Ready(c.ctx)
	for name, run := range map[string]func(dayTwo){ // map order is irrelevant: they are independent
		"limited": dayTwo.timeLimitIsFinal, "moved": dayTwo.followsNamespace, "budgeted": dayTwo.sparesBudget, "failing": dayTwo.backOffHoldsNothing,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute) // The wait for a parallel slot must not count.
			defer cancel()
			x := dayTwo{&realCluster{c.Plane, &harness.Server{T: t}, ctx}, c.Server, pool, name}
			harness.Must(t, x.Create(x.ctx, drawnNode{GPUs: 2}.object(name, 0)))
			x.until("its node is known", func() bool {
				gpus, _ := client.All(pool.GPUs(x.ctx, client.GPUQuery{}))
				return slices.ContainsFunc(gpus, func(g apitype.GPU) bool { return g.Host == name+"-0" && g.Health == "ok" })
			})
			run(x)
		})
	}
}

type dayTwo struct {
	*realCluster
	server *harness.Server
	pool   *client.Client
	name   string // of its namespace and its node
}

// add creates a workload of one pod with one GPU.
func (x dayTwo) add(namespace, kind string, budget bool) {
	for _, o := range (drawnWorkload{Name: kind, Kind: kind, Pods: 1, GPUs: 1, Budget: budget}).objects(x.name, "default") {
		o["metadata"] = object{"name": kind, "namespace": namespace}
		harness.Must(x.T, x.Create(x.ctx, o))
	}
}

func (x dayTwo) awaitPods(namespace string, running, gated int) {
	x.T.Helper()
	x.until("the pods run or wait", func() bool { run, wait := x.countPods(namespace); return run == running && wait == gated })
}

func (x dayTwo) tasks(tenant, state string) int {
	all, err := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: tenant, States: []string{state}}))
	harness.Must(x.T, err)
	return len(all)
}

func (x dayTwo) has(path, text string) bool {
	got, _ := x.Call(x.ctx, http.MethodGet, path, nil)
	return strings.Contains(string(got), text)
}

func (x dayTwo) timeLimitIsFinal() {
	x.manageNamespace(x.name)
	x.add(x.name, "job", false)
	x.add(x.name, "deployment", false)
	x.until("both tasks have failed, and an event explains why the next replica waits", func() bool {
		return x.tasks(x.name, "failed") == 2 && x.has("/api/v1/namespaces/limited/events", "was stopped at a time limit")
	})
	x.awaitPods(x.name, 0, 1)
	if job := "/apis/batch/v1/namespaces/limited/jobs/job"; !x.has(job, `"suspend":true`) || x.has(job, `"gpupool.dev/suspended"`) {
		x.T.Error("the Job is not left suspended")
	}
}

func (x dayTwo) followsNamespace() {
	label := func(value any) {
		_, err := x.Call(x.ctx, http.MethodPatch, "/api/v1/namespaces/moved", object{"metadata": object{"labels": object{"gpupool.dev/managed": value}}})
		harness.Must(x.T, err)
	}
	harness.Must(x.T, x.Create(x.ctx, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": x.name}}))
	x.add(x.name, "deployment", false)
	x.awaitPods(x.name, 1, 0)
	first := x.pods(x.name)[0].Metadata.UID
	label("true")
	x.until("the older pod has a task", func() bool { return x.tasks(x.name, "running") == 1 })

	harness.Must(x.T, os.WriteFile(x.server.Flags[2], []byte(dayTwoConfig+"- {name: renamed, namespaces: [moved], limit_gpus: 1}\n"), 0o600))
	x.server.Signal(syscall.SIGHUP)
	x.until("it is charged to the new tenant", func() bool { return x.tasks("renamed", "running") == 1 && x.tasks(x.name, "active") == 0 })
	x.add(x.name, "statefulset", false)
	x.until("the next pod is at the limit", func() bool { return x.tasks("renamed", "queued") == 1 })

	label(nil)
	x.until("no task is left", func() bool { return x.tasks("renamed", "active") == 0 })
	x.awaitPods(x.name, 2, 0)
	if x.pods(x.name)[0].Metadata.UID != first {
		x.T.Error("the first pod was restarted")
	}
}

func (x dayTwo) sparesBudget() {
	x.manageNamespace(x.name)
	x.manageNamespace("owner")
	x.add(x.name, "job", false)
	x.awaitPods(x.name, 1, 0)
	x.add(x.name, "deployment", true) // It is the newer, and so the cheaper victim.
	x.awaitPods(x.name, 2, 0)
	protected := x.pods(x.name)[0].Metadata.UID
	x.add("owner", "job", false)
	x.awaitPods("owner", 1, 0)
	if x.pods(x.name)[0].Metadata.UID != protected {
		x.T.Error("the protected pod was evicted")
	}
}

func (x dayTwo) backOffHoldsNothing() {
	x.manageNamespace(x.name)
	pod := template(2, "exit", "1")
	pod["restartPolicy"], pod["nodeSelector"] = "Never", object{labelSide: x.name}
	harness.Must(x.T, x.Create(x.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": "crash", "namespace": x.name},
		"spec": object{"backoffLimit": 100, "template": object{"spec": pod}}}))
	x.until("it has failed once", func() bool { return x.has("/api/v1/namespaces/failing/pods", `"phase":"Failed"`) })
	x.add(x.name, "statefulset", false)
	x.until("the other workload runs", func() bool { return x.has("/api/v1/namespaces/failing/pods/statefulset-0", `"phase":"Running"`) })
}

// TestKubernetesResumedJob preempts a Job on a version that has kubernetes/kubernetes#134521, and lets it complete.
func TestKubernetesResumedJob(t *testing.T) {
	t.Parallel()
	c := newClusterOf(t, controlplane.OldestSupportedVersion, 1)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.manageNamespace("product")
	running := func() bool { run, _ := c.countPods("research"); return run == 2 }
	c.job("research", "train", 2, 4, "sleep", "infinity")
	c.until("the Job runs", running)
	_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 8})
	harness.Must(t, err)
	c.job("product", "urgent", 1, 8, "exit", "0")
	c.until("the preemptor has completed", func() bool { return c.jobHas("product", "urgent", "Complete") })
	c.until("the Job runs again", running)
	for _, p := range c.pods("research") {
		if p.Status.Phase == "Running" {
			c.change("/api/v1/namespaces/research/pods/"+p.Metadata.Name, object{"metadata": object{"annotations": object{"done": "yes"}}})
		}
	}
	c.until("the Job has completed", func() bool { return c.jobHas("research", "train", "Complete") })
}
