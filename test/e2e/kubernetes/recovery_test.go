package kubernetes

import (
	"maps"
	"slices"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesRecovery: on real kubelets, a placement that turns out wrong is never the user's failure, and
// leaves no pod pending beside a free node. The server runs on node1, so node2 takes the faults.
func TestKubernetesRecovery(t *testing.T) {
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{Nodes: 2, GPUs: 4})
	pool := c.install("queue: {min_runtime: 0s}")
	c.manageNamespace("research")
	c.manageNamespace("product")
	for _, step := range []struct {
		name string
		run  func(*nodeCluster, *client.Client)
	}{
		{"preemption", preemptsStartingAndSaving}, {"status", showsFailingPods}, {"unhealthy", avoidsUnhealthyGPU},
		{"rejection", avoidsRejectingKubelet}, {"death", survivesDeadNode},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			c := c.in(t)
			step.run(c, pool)
			if step.name != "death" {
				c.kubectl("-n", "research", "delete", "jobs,pods", "--all")
				c.until("all GPUs are free", func() bool {
					return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Health == "ok" && g.Milli == 0 }) == 8
				})
			}
		})
		if !passed {
			return
		}
	}
}

// preemptsStartingAndSaving: a guarantee holds against a pod that cannot pull its image. A Job that exits with
// 0 on SIGTERM keeps its task, and an event says why it was suspended.
func preemptsStartingAndSaving(c *nodeCluster, pool *client.Client) {
	stuck := template(1, "true")
	stuck["containers"].([]object)[0]["image"] = nodetest.MissingImage
	c.jobOf("stuck", 0, stuck)
	c.job("research", "saves", 1, 1, "sh", "-c", `trap "exit 0" TERM; while :; do sleep 0.2; done`)
	c.awaitText("pods", `"reason":"ImagePullBackOff"`)
	c.until("the other runs", func() bool { return c.task(pool, "Job/saves").State == "running" })
	before := c.task(pool, "Job/saves")

	_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 8})
	harness.Must(c.T, err)
	c.job("product", "urgent", 2, 4, "true")
	c.until("the guaranteed gang has run", func() bool { return c.jobHas("product", "urgent", "Complete") })
	c.until("the Job runs again", func() bool { x := c.task(pool, "Job/saves"); return x.State == "running" && x.Epoch > 1 })
	if after := c.task(pool, "Job/saves"); after.ID != before.ID {
		c.T.Errorf("it lost its queue position: task %d became %d", before.ID, after.ID)
	}
	for _, job := range []string{"saves", "stuck"} {
		c.awaitText("events?fieldSelector=involvedObject.name="+job, "suspended by gpupool: preempted by")
	}

	// Bare pods cannot be preempted, so they would never get GPUs that are guaranteed to another tenant.
	_, err = pool.PutTenant(c.ctx, "product", apitype.TenantSpec{})
	harness.Must(c.T, err)
}

func showsFailingPods(c *nodeCluster, pool *client.Client) {
	c.bare("loops", 1, template(1, "false"))
	prepares := template(1, "true")
	prepares["restartPolicy"] = "Never"
	prepares["initContainers"] = []object{{"name": "fetch", "image": nodetest.Busybox, "command": []string{"sh", "-c", "exit 3"}}}
	c.bare("prepares", 1, prepares)
	c.until("the pod has failed", func() bool { return c.task(pool, "Pod/prepares").State == "failed" })
	if why := c.task(pool, "Pod/prepares").Reason.Message; !strings.Contains(why, "init container fetch exited with code 3") {
		c.T.Errorf("a failed init container is shown as %q", why)
	}
	c.until("the crash loop is shown", func() bool { return strings.Contains(c.task(pool, "Pod/loops").Reason.Message, "CrashLoopBackOff") })
}

// avoidsUnhealthyGPU: a GPU that fails under a pod does not go to the bare pod that is next in the queue.
func avoidsUnhealthyGPU(c *nodeCluster, pool *client.Client) {
	node := c.real.Nodes[1]
	c.bare("full", 4, onHost("node1"))
	c.bare("three", 3, onHost("node2"))
	c.bare("one", 1, onHost("node2"))
	c.until("both nodes are full", func() bool { run, _ := c.countPods("research"); return run == 3 })
	c.bare("next", 1, nil)
	c.until("it is queued", func() bool { return c.task(pool, "Pod/next").State == "queued" })
	node.SetHealthy(node.Devices()[0], false)
	defer node.SetHealthy(node.Devices()[0], true)
	c.until("the GPU is shown as cordoned", func() bool {
		return c.countGPUs(pool, func(g apitype.GPU) bool { return strings.Contains(g.Why, "offers 3 of 4") }) == 1
	})
	c.kubectl("-n", "research", "delete", "pod", "one")
	c.kubectl("-n", "research", "delete", "pod", "full")
	c.awaitBoundTo("next", "node1")
}

// avoidsRejectingKubelet: bin packing prefers node2, whose kubelet rejects every GPU pod.
func avoidsRejectingKubelet(c *nodeCluster, pool *client.Client) {
	c.bare("ballast", 1, onHost("node2"))
	c.until("node2 is partly used", func() bool { run, _ := c.countPods("research"); return run == 1 })
	c.real.Nodes[1].RefuseAllocations(true)
	defer c.real.Nodes[1].RefuseAllocations(false)

	if said, code := c.gpupool("run", "--gpus", "1", "--image", nodetest.Busybox, "--", "echo", "elsewhere"); code != 0 || !strings.Contains(said, "elsewhere") {
		c.T.Errorf("gpupool run without retries ended with %d: %s", code, said)
	}
	c.jobOf("rejected", 1, template(1, "true"))
	c.until("the Job has ended", func() bool {
		return c.jobHas("research", "rejected", "Complete") || c.jobHas("research", "rejected", "Failed")
	})
	if x := c.task(pool, "Job/rejected"); x.Epoch != 2 || !c.jobHas("research", "rejected", "Complete") {
		c.T.Errorf("the Job's second attempt did not avoid node2: %+v", x)
	}
	c.awaitText("pods", `"reason":"NodeFailure"`) // the condition that its podFailurePolicy ignores
}

// survivesDeadNode: a Job and a task of gpupool's own go on elsewhere, and no failure is counted.
func survivesDeadNode(c *nodeCluster, pool *client.Client) {
	c.bare("ballast", 1, onHost("node2"))
	c.until("node2 is partly used", func() bool { run, _ := c.countPods("research"); return run == 1 })
	c.job("research", "survives", 1, 1, "sleep", "1000")
	own, err := pool.Submit(c.ctx, apitype.TaskSpec{Name: "own", GPUs: "1", Image: nodetest.Busybox, Command: []string{"sleep", "1000"}}, "")
	harness.Must(c.T, err)
	runsOn := func(node string) func() bool {
		return func() bool {
			return c.runningOn("research", "survives-") == node && c.runningOn("gpupool", "-") == node
		}
	}
	c.until("both run on node2", runsOn("node2"))
	c.real.Nodes[1].PowerOff()
	c.until("both run on node1", runsOn("node1"))
	var job batchv1.Job
	c.list("/apis/batch/v1/namespaces/research/jobs/survives", &job)
	if x := c.task(pool, "own"); job.Status.Failed != 0 || x.ID != own.ID {
		c.T.Errorf("the Job counts %d failures, and the task is %+v", job.Status.Failed, x)
	}
}

func onHost(node string) object {
	return object{"nodeSelector": object{corev1.LabelHostname: node}}
}

// jobOf makes a Job of one pod in the namespace research.
func (c *realCluster) jobOf(name string, backoffLimit int, spec object) {
	spec = maps.Clone(spec)
	spec["restartPolicy"] = "Never"
	c.create("batch/v1", "Job", "research/"+name, object{"spec": object{"backoffLimit": backoffLimit, "template": object{"spec": spec}}})
}

// runningOn is the node of the newest running GPU pod whose name contains a text, or "".
func (c *realCluster) runningOn(namespace, text string) string {
	var all corev1.PodList
	c.list("/api/v1/namespaces/"+namespace+"/pods?labelSelector=gpupool.dev/managed", &all)
	slices.SortFunc(all.Items, func(a, b corev1.Pod) int { return b.CreationTimestamp.Compare(a.CreationTimestamp.Time) })
	for _, p := range all.Items {
		if strings.Contains(p.Name, text) && p.Status.Phase == corev1.PodRunning {
			return p.Spec.NodeName
		}
	}
	return ""
}

func (c *realCluster) countGPUs(pool *client.Client, is func(apitype.GPU) bool) (n int) {
	for g, err := range pool.GPUs(c.ctx, client.GPUQuery{}) {
		harness.Must(c.T, err)
		if is(g) {
			n++
		}
	}
	return n
}
