package kubernetes

import (
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
)

// TestKubernetesGangs: a gang whose pods appear one after another starts; GPUs that a workload no longer wants come back
// while the rest of it runs on; and a gang that cannot start in full gives its GPUs to the next.
func TestKubernetesGangs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.restartWith("kubernetes: {start_timeout: 50s}")
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.manageNamespace("gpu-jobs")
	running := func(namespace string, n int) func() bool {
		return func() bool { run, _ := c.countPods(namespace); return run == n }
	}
	app := object{"app": "shards"}
	c.create("apps/v1", "StatefulSet", "gpu-jobs/shards", object{"spec": object{
		"replicas": 2, "selector": object{"matchLabels": app},
		"template": object{"metadata": object{"labels": app, "annotations": object{"gpupool.dev/gang": "2"}}, "spec": template(2, "serve")},
	}})
	c.until("the ordered gang runs", running("gpu-jobs", 2))
	c.job("gpu-jobs", "wide", 4, 1, "train")
	c.until("the node is full", running("gpu-jobs", 6))
	c.job("research", "next", 1, 4, "exit", "0")
	c.change("/apis/apps/v1/namespaces/gpu-jobs/statefulsets/shards", object{"spec": object{"replicas": 1}})
	c.change("/apis/batch/v1/namespaces/gpu-jobs/jobs/wide", object{"spec": object{"parallelism": 2}})
	c.until("the next job completes on the freed GPUs", func() bool { return c.jobHas("research", "next", "Complete") })
	for _, name := range []string{"StatefulSet/shards", "Job/wide"} {
		if x := c.task(pool, name); x.State != "running" || x.Epoch != 1 {
			t.Errorf("%s was disturbed: %+v", name, x)
		}
	}

	// A plain Job would fall back to single pods.
	declaredGang := func(name string, size int, spec object) {
		spec["restartPolicy"] = "Never"
		pod := object{"metadata": object{"annotations": object{"gpupool.dev/gang": strconv.Itoa(size)}}, "spec": spec}
		c.create("batch/v1", "Job", name, object{"spec": object{"parallelism": size, "completions": size, "template": pod}})
	}
	spec := template(2, "train")
	spec["containers"].([]object)[0]["ports"] = []object{{"containerPort": 80, "hostPort": 80}} // so only one of its pods fits
	declaredGang("research/stuck", 2, spec)
	c.until("one of the job's pods runs", running("research", 1))
	c.job("gpu-jobs", "after", 1, 4, "exit", "0")
	c.until("the next job completes", func() bool { return c.jobHas("gpu-jobs", "after", "Complete") })
	c.awaitText("events", "cannot start after 5s")
	failed, err := client.All(pool.Tasks(c.ctx, client.TaskQuery{States: []string{"failed"}}))
	if err != nil || len(failed) > 0 || c.jobHas("research", "stuck", "Failed") {
		t.Errorf("something has failed: %+v, %v", failed, err)
	}

	declaredGang("research/huge", 3, template(8, "train"))
	c.awaitText("events", "can never fit")
	if said, _ := c.gpupool("ps"); strings.Contains(said, "huge") {
		t.Errorf("a gang that can never fit has a task:\n%s", said)
	}
}
