package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// realCluster is a real control plane with gpupool installed as docs/kubernetes.md has it, and the server beside it.
type realCluster struct {
	*controlplane.Plane
	*harness.Server
	ctx context.Context //nolint:containedctx // of the one test
}

func newCluster(t *testing.T, nodes int) *realCluster {
	t.Helper()
	return newClusterOf(t, controlplane.DefaultVersion(), nodes)
}

// newClusterOf starts a cluster of a given version. The version that is built from source is opt-in.
func newClusterOf(t *testing.T, version string, nodes int) *realCluster {
	t.Helper()
	hosttest.Long(t)
	if version == controlplane.SourceBuiltVersion && controlplane.DefaultVersion() != version {
		hosttest.SkipOptional(t, "Kubernetes "+version+", which make test-kubernetes-source builds")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	t.Cleanup(cancel)
	p, err := controlplane.StartWith(ctx, t.TempDir(), controlplane.Options{Version: version})
	nodetest.SkipUnlessInstalled(t, err)
	t.Cleanup(p.Stop)
	harness.Must(t, p.Apply(ctx, install.Objects, "rights.yaml", "gate.yaml"))
	for i := range nodes {
		has := object{"nvidia.com/gpu": "8", "cpu": "64", "memory": "512Gi", "pods": "110"}
		harness.Must(t, p.Create(ctx, object{"apiVersion": "v1", "kind": "Node", "status": object{"capacity": has, "allocatable": has}, "metadata": object{
			"name": fmt.Sprintf("node-%d", i), "labels": object{"nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559"},
		}}))
	}
	account, err := p.ServiceAccountKubeconfig(ctx, "gpupool", "gpupool")
	harness.Must(t, err)
	settings := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(settings, []byte("queue: {min_runtime: 0s}\n"), 0o600))
	s := &harness.Server{T: t, Data: t.TempDir(), Flags: []string{"--kubernetes", "--config", settings}, Env: []string{"KUBECONFIG=" + account}}
	s.Start()
	return &realCluster{p, s, ctx}
}

type object = map[string]any

// manageNamespace creates a managed namespace, and waits until the API server gates its pods.
func (c *realCluster) manageNamespace(name string) {
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": name, "labels": object{"gpupool.dev/managed": "true"}}}))
	c.awaitGate(name)
}

func (c *realCluster) awaitGate(name string) {
	c.until("new pods are gated", func() bool {
		text, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/"+name+"/pods?dryRun=All", object{"metadata": object{"name": "try"}, "spec": template(1, "train")})
		return err == nil && strings.Contains(string(text), "gpupool.dev/placement")
	})
}

// template returns a pod spec that requests some GPUs, or none.
func template(gpus int, command ...string) object {
	k := object{"name": "main", "image": nodetest.Busybox, "command": command}
	if gpus > 0 {
		k["resources"] = object{"limits": object{"nvidia.com/gpu": fmt.Sprint(gpus)}}
	}
	return object{"containers": []object{k}, "terminationGracePeriodSeconds": 2}
}

// job creates a Job whose pods all run in parallel.
func (c *realCluster) job(namespace, name string, pods, gpus int, command ...string) {
	spec := template(gpus, command...)
	spec["restartPolicy"] = "Never"
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": namespace}, "spec": object{
		"parallelism": pods, "completions": pods, "backoffLimit": 0, "template": object{"spec": spec},
	}}))
}

type seenPod struct {
	Metadata struct{ Name, UID string }
	Spec     struct {
		NodeName        string
		SchedulingGates []struct{ Name string }
	}
	Status struct{ Phase, Reason string }
}

func (c *realCluster) pods(namespace string) []seenPod {
	text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/"+namespace+"/pods", nil)
	harness.Must(c.T, err)
	var l struct{ Items []seenPod }
	harness.Must(c.T, json.Unmarshal(text, &l))
	return l.Items
}

// until polls a condition, and fails the test at its deadline.
func (c *realCluster) until(what string, is func() bool) {
	c.T.Helper()
	harness.Until(c.ctx, c.T, what, is)
}

// countPods counts the running and the gated pods of a namespace.
func (c *realCluster) countPods(namespace string) (run, wait int) {
	for _, p := range c.pods(namespace) {
		if p.Status.Phase == "Running" {
			run++
		}
		if len(p.Spec.SchedulingGates) > 0 {
			wait++
		}
	}
	return run, wait
}

// jobHas reports whether a Job has a condition.
func (c *realCluster) jobHas(namespace, name, condition string) bool {
	text, err := c.Call(c.ctx, http.MethodGet, "/apis/batch/v1/namespaces/"+namespace+"/jobs/"+name, nil)
	harness.Must(c.T, err)
	var j struct {
		Status struct {
			Conditions []struct{ Type, Status string }
		}
	}
	harness.Must(c.T, json.Unmarshal(text, &j))
	for _, x := range j.Status.Conditions {
		if x.Type == condition && x.Status == "True" {
			return true
		}
	}
	return false
}

func (c *realCluster) task(pool *client.Client, name string) apitype.Task {
	for t, err := range pool.Tasks(c.ctx, client.TaskQuery{}) {
		harness.Must(c.T, err)
		if t.Name == name {
			return t
		}
	}
	return apitype.Task{}
}

// gpupool runs a command beside the server.
func (c *realCluster) gpupool(args ...string) (said string, code int) {
	got := harness.Run(c.Command(c.ctx, args...))
	return got.Output(), got.Code
}

// TestKubernetesJobs preempts a Job of four pods for a tenant with a guaranteed quota. The Job must resume without
// a failure. Pods without GPUs must run even while gpupool is down.
func TestKubernetesJobs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.manageNamespace("product")
	c.job("research", "train", 4, 4, "sleep", "infinity")
	c.until("the job runs", func() bool { run, _ := c.countPods("research"); return run == 4 })
	text, err := c.Call(c.ctx, http.MethodGet, "/apis/batch/v1/namespaces/research/jobs/train", nil)
	harness.Must(t, err)
	if !strings.Contains(string(text), "DisruptionTarget") {
		t.Errorf("one pod that is evicted would fail the job: %s", text)
	}

	_, err = pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 8})
	harness.Must(t, err)
	c.job("product", "urgent", 1, 8, "exit", "0")
	c.until("the urgent job has run", func() bool { return c.jobHas("product", "urgent", "Complete") })
	c.until("the preempted job resumes", func() bool { run, _ := c.countPods("research"); return run == 4 })
	if x := c.task(pool, "Job/train"); x.Epoch != 2 || c.jobHas("research", "train", "Failed") {
		t.Errorf("the preempted job is %+v", x)
	}

	c.StopWith(syscall.SIGKILL) // the pool is down
	c.job("research", "plain", 1, 0, "exit", "0")
	c.job("research", "later", 1, 1, "exit", "0")
	c.createSuspendedJob("lost") // as if the journal had been lost
	c.until("a job without GPUs has run", func() bool { return c.jobHas("research", "plain", "Complete") })
	if run, wait := c.countPods("research"); run != 4 || wait != 0 {
		t.Errorf("while the webhook is down %d pods run and %d wait, wanted 4 and 0", run, wait)
	}
	_, err = c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs/train?propagationPolicy=Background", nil)
	harness.Must(t, err)
	c.Start()
	c.Ready(c.ctx)
	c.until("the pending jobs complete", func() bool {
		return c.jobHas("research", "later", "Complete") && c.jobHas("research", "lost", "Complete")
	})
	c.checkUninstall()
}

// createSuspendedJob creates a Job that appears to have been suspended by gpupool.
func (c *realCluster) createSuspendedJob(name string) {
	spec := template(0, "exit", "0")
	spec["restartPolicy"] = "Never"
	harness.Must(c.T, c.Create(c.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "spec": object{"suspend": true, "template": object{"spec": spec}},
		"metadata": object{"name": name, "namespace": "research", "annotations": object{"gpupool.dev/suspended": "true"}},
	}))
}

// checkUninstall uninstalls gpupool while its server is down. Gated pods and suspended Jobs must then run.
func (c *realCluster) checkUninstall() {
	c.job("research", "fills", 2, 8, "sleep", "infinity")
	c.until("the cluster is full", func() bool { run, _ := c.countPods("research"); return run == 2 })
	c.job("research", "waits", 1, 8, "exit", "0")
	c.until("its pod is gated", func() bool { _, wait := c.countPods("research"); return wait == 1 })
	c.StopWith(syscall.SIGKILL)
	_, err := c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs/fills?propagationPolicy=Background", nil)
	harness.Must(c.T, err)
	c.createSuspendedJob("rests")
	if said, code := c.gpupool("service", "remove", "--kubernetes", "--kubeconfig", c.Kubeconfig); code != 0 || !strings.Contains(said, "Pods ungated: 1. Jobs resumed: 1.") {
		c.T.Errorf("service remove exited with %d: %s", code, said)
	}
	c.until("the gated and the suspended job complete", func() bool {
		return c.jobHas("research", "waits", "Complete") && c.jobHas("research", "rests", "Complete")
	})
}

// TestKubernetesStrict runs Jobs under restricted Pod Security and a ResourceQuota that delays part of a gang. It
// also checks that users cannot bypass the gate, and that a Job older than its namespace's label can replace a
// pod.
func TestKubernetesStrict(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.Ready(c.ctx)
	spec := template(1, "sleep", "infinity")
	spec["restartPolicy"] = "Never"
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": "early", "namespace": "default"}, "spec": object{
		"parallelism": 2, "completions": 2, "template": object{"spec": spec},
	}}))
	c.until("an unmanaged job runs", func() bool { run, _ := c.countPods("default"); return run == 2 })
	c.manageNamespace("research") // The webhook is active from here on.
	_, err := c.Call(c.ctx, http.MethodPatch, "/api/v1/namespaces/default", object{"metadata": object{"labels": object{"gpupool.dev/managed": "true"}}})
	harness.Must(t, err)
	_, err = c.Call(c.ctx, http.MethodDelete, "/api/v1/namespaces/default/pods/"+c.pods("default")[0].Metadata.Name, nil)
	harness.Must(t, err)
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": "strict", "labels": object{
		"gpupool.dev/managed": "true", "pod-security.kubernetes.io/enforce": "restricted",
	}}}))
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "ResourceQuota", "metadata": object{"name": "gpus", "namespace": "strict"}, "spec": object{
		"hard": object{"requests.nvidia.com/gpu": "4"},
	}}))
	c.until("the ResourceQuota takes effect", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/strict/resourcequotas/gpus", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), `"used"`)
	})
	job := func(name string, pods, gpus int, command ...string) {
		spec := template(gpus, command...)
		spec["restartPolicy"], spec["securityContext"] = "Never", object{"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": object{"type": "RuntimeDefault"}}
		spec["containers"].([]object)[0]["securityContext"] = object{"allowPrivilegeEscalation": false, "capabilities": object{"drop": []string{"ALL"}}} //nolint:forcetypeassert // as template made it
		harness.Must(t, c.Create(c.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": "strict"}, "spec": object{
			"parallelism": pods, "completions": pods, "backoffLimit": 0, "template": object{"spec": spec},
		}}))
	}
	job("first", 1, 2, "sleep", "infinity")
	c.until("it runs", func() bool { run, _ := c.countPods("strict"); return run == 1 })
	job("gang", 2, 2, "exit", "0")
	c.until("the gang waits for room for both its pods", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/strict/events", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "held until its pods can be created: the ResourceQuota gpus")
	})
	_, err = c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/strict/jobs/first?propagationPolicy=Background", nil)
	harness.Must(t, err)
	c.until("the gang has run", func() bool { return c.jobHas("strict", "gang", "Complete") })

	for _, x := range []object{
		{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": object{"name": "bob", "namespace": "research"}},
		{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": object{"name": "bob", "namespace": "research"},
			"roleRef": object{"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin"}, "subjects": []object{{"kind": "ServiceAccount", "name": "bob", "namespace": "research"}}},
	} {
		harness.Must(t, c.Create(c.ctx, x))
	}
	account, err := c.ServiceAccountKubeconfig(c.ctx, "research", "bob")
	harness.Must(t, err)
	bob, err := kubernetes.NewJSONClient(account)
	harness.Must(t, err)
	try := func(metadata, spec object) (code int, held bool) {
		metadata["name"] = "try"
		var made seenPod
		code, _ = bob.Request(c.ctx, http.MethodPost, "/api/v1/namespaces/research/pods?dryRun=All", object{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}, &made)
		return code, len(made.Spec.SchedulingGates) > 0
	}
	for _, x := range []object{
		{"annotations": object{"gpupool.dev/program": "x/1.1.0"}}, {"annotations": object{"gpupool.dev/adopted": "x"}}, {"annotations": object{"gpupool.dev/numbers": "0"}},
		{"labels": object{"gpupool.dev/over": "true"}},
	} {
		c.until(fmt.Sprintf("a pod with %v is rejected", x), func() bool { code, _ := try(x, template(0, "train")); return code == http.StatusUnprocessableEntity })
	}
	early := template(0, "train")
	early["initContainers"] = template(1, "prepare")["containers"]
	early["initContainers"].([]object)[0]["name"] = "first" //nolint:forcetypeassert // as template made it
	if code, held := try(object{}, early); !held {
		t.Errorf("a pod with a GPU init container bypasses the queue: %d", code)
	}
	bound := template(1, "train")
	bound["nodeName"] = "node-0"
	if code, _ := try(object{}, bound); code != http.StatusUnprocessableEntity {
		t.Errorf("a pod with nodeName bypasses the queue: %d", code)
	}
	c.until("the first job has all its pods again, one of them managed by gpupool", func() bool { run, wait := c.countPods("default"); return run == 2 && wait == 0 })
}

// TestKubernetesExplainsQueuedPods checks that an event explains why a pod is queued, and that deleting the webhook ungates all
// pods.
func TestKubernetesExplainsQueuedPods(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.Ready(c.ctx)
	c.manageNamespace("research")
	c.job("research", "first", 1, 8, "sleep", "infinity")
	c.until("it runs", func() bool { run, _ := c.countPods("research"); return run == 1 })
	c.checkDoctor()
	c.job("research", "second", 1, 1, "exit", "0")
	c.until("an event explains why the pod is queued", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/research/events", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "ahead of it: needs 1 whole GPU")
	})
	c.until("its Job has that event too", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/research/events?fieldSelector=involvedObject.kind=Job,involvedObject.name=second", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "needs 1 whole GPU")
	})
	c.job("research", "huge", 1, 9, "exit", "0")
	for _, command := range []string{"ps", "queue"} {
		c.until(command+" lists the pod that can never fit", func() bool {
			said, _ := c.gpupool(command)
			return strings.Contains(said, "huge in namespace research") && strings.Contains(said, "can never fit")
		})
	}
	_, err := c.Call(c.ctx, http.MethodDelete, kubeapi.PodWebhooks, nil)
	harness.Must(t, err)
	c.until("no pod is gated", func() bool { _, wait := c.countPods("research"); return wait == 0 })
}

// checkDoctor runs doctor as the cluster's admin and as the server. It expects warnings about the missing server pod
// and dcgm-exporter.
func (c *realCluster) checkDoctor() {
	c.T.Helper()
	account, err := c.ServiceAccountKubeconfig(c.ctx, "gpupool", "gpupool")
	harness.Must(c.T, err)
	for kubeconfig, inside := range map[string]bool{c.Kubeconfig: false, account: true} {
		api, err := kubernetes.NewJSONClient(kubeconfig)
		harness.Must(c.T, err)
		if r := doctor.ExamineCluster(c.ctx, api, inside); r.Failed != 0 || r.Warned != 2 {
			c.T.Errorf("in-cluster %t: doctor reports %+v", inside, r)
		}
	}
}

// TestKubernetesRun: tasks of the pool's own run in pods, with their exit codes and their output.
func TestKubernetesRun(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	pool := c.Ready(c.ctx)
	c.appendPodLog("hello from a pod")
	task, err := pool.Submit(c.ctx, apitype.TaskSpec{GPUs: "2", Image: "busybox", Command: []string{"exit", "3"}}, "")
	harness.Must(t, err)
	c.until("it has ended", func() bool {
		task, err = pool.Task(c.ctx, task.ID)
		harness.Must(t, err)
		return task.Ended != nil
	})
	if task.State != "failed" || !strings.Contains(task.Reason.Message, "code 3") {
		t.Errorf("it is %s: %+v", task.State, task.Reason)
	}
	for _, args := range [][]string{{"run", "--gpus", "1", "--image", "busybox", "--", "exit", "3"}, {"logs", fmt.Sprint(task.ID)}} {
		said, code := c.gpupool(args...)
		if !strings.Contains(said, "hello from a pod") || args[0] == "run" && code != 3 {
			t.Errorf("gpupool %s exited with %d and printed %q", strings.Join(args, " "), code, said)
		}
	}
}

// appendPodLog appends a line to the log that all simulated pods share.
func (c *realCluster) appendPodLog(line string) {
	f, err := os.OpenFile(c.File("pod.log"), os.O_APPEND|os.O_WRONLY, 0)
	harness.Must(c.T, err)
	defer f.Close()
	_, err = fmt.Fprintf(f, "%s stdout F %s\n", time.Now().UTC().Format(time.RFC3339Nano), line)
	harness.Must(c.T, err)
}
