package kubernetes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// kinds maps the owners in testdata/kubernetes/kinds.yaml to their number of tasks.
var kinds = map[string]int{"Job/train": 1, "JobSet/sweep": 1, "TrainJob/tune": 1, "StatefulSet/notebook": 2, "Deployment/model": 2, "RayCluster/ray": 1}

// kindsPods is how many pods with GPUs they have.
const kindsPods = 4 + 4 + 4 + 2 + 2 + 2

// TestKubernetesKinds runs every kind of owner with its real controller, and preempts them all at once. Each must
// be requeued and complete without a failure.
func TestKubernetesKinds(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	files := os.DirFS("../../../testdata/kubernetes")
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Operators))
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.manageNamespace("product")
	harness.Must(t, c.Apply(c.ctx, files, "kinds.yaml"))
	c.until("all run", func() bool { run, _ := c.countGPUPods("research"); return run == kindsPods })
	c.awaitAttempt(pool, 1)

	_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 24})
	harness.Must(t, err)
	c.job("product", "urgent", 3, 8, "train")
	c.until("the urgent job has all GPUs, and the others wait", func() bool {
		run, _ := c.countPods("product")
		_, wait := c.countPods("research")
		return run == 3 && wait == kindsPods
	})
	c.finish("product", "")
	c.until("all run again", func() bool { run, _ := c.countGPUPods("research"); return run == kindsPods })
	c.awaitAttempt(pool, 2)

	c.finish("research", "train-")
	c.finish("research", "sweep-")
	c.finish("research", "tune-")
	for path, condition := range map[string]string{"batch/v1/%s/jobs/train": "Complete", "jobset.x-k8s.io/v1alpha2/%s/jobsets/sweep": "Completed", "trainer.kubeflow.org/v1alpha1/%s/trainjobs/tune": "Complete"} {
		c.until(path+" is "+condition, func() bool {
			text, err := c.Call(c.ctx, http.MethodGet, "/apis/"+fmt.Sprintf(path, "namespaces/research"), nil)
			harness.Must(t, err)
			var x struct {
				Status struct {
					Conditions       []struct{ Type, Status string }
					Failed, Restarts int
				}
			}
			harness.Must(t, json.Unmarshal(text, &x))
			if x.Status.Failed+x.Status.Restarts > 0 {
				t.Fatalf("%s failed %d times, and was restarted %d times", path, x.Status.Failed, x.Status.Restarts)
			}
			for _, k := range x.Status.Conditions {
				if k.Type == "Failed" && k.Status == "True" {
					t.Fatalf("it has failed: %s", text)
				}
				if k.Type == condition && k.Status == "True" {
					return true
				}
			}
			return false
		})
	}
	for _, path := range []string{"apps/v1/%s/statefulsets/notebook", "apps/v1/%s/deployments/model", "ray.io/v1/%s/rayclusters/ray"} {
		_, err := c.Call(c.ctx, http.MethodDelete, "/apis/"+fmt.Sprintf(path, "namespaces/research")+"?propagationPolicy=Background", nil)
		harness.Must(t, err)
	}
	c.until("nothing holds a GPU", func() bool {
		for x, err := range pool.Tasks(c.ctx, client.TaskQuery{}) {
			harness.Must(t, err)
			if x.Ended == nil {
				return false
			}
		}
		return true
	})
}

// awaitAttempt checks that each owner has kept its tasks, and waits until all are running in the given attempt.
func (c *realCluster) awaitAttempt(pool *client.Client, epoch uint32) {
	c.T.Helper()
	c.until(fmt.Sprintf("all tasks run at epoch %d", epoch), func() bool {
		have, run := map[string]int{}, true
		for x, err := range pool.Tasks(c.ctx, client.TaskQuery{}) {
			harness.Must(c.T, err)
			if x.Tenant == "research" {
				have[x.Name]++
				run = run && x.Epoch == epoch && x.State == "running"
			}
		}
		if fmt.Sprint(have) != fmt.Sprint(kinds) {
			c.T.Fatalf("the tasks are %v, wanted %v", have, kinds)
		}
		return run
	})
}

// countGPUPods is as runs, without pods that ask for none.
func (c *realCluster) countGPUPods(namespace string) (run, wait int) {
	run, wait = c.countPods(namespace)
	for _, p := range c.pods(namespace) {
		if p.Status.Phase == "Running" && strings.Contains(p.Metadata.Name, "-head") {
			run--
		}
	}
	return run, wait
}

// finish lets the pods with a name prefix succeed.
func (c *realCluster) finish(namespace, begin string) {
	for _, p := range c.pods(namespace) {
		if strings.HasPrefix(p.Metadata.Name, begin) {
			_, err := c.Call(c.ctx, http.MethodPatch, "/api/v1/namespaces/"+namespace+"/pods/"+p.Metadata.Name, object{"metadata": object{"annotations": object{"done": "yes"}}})
			if err != nil && !strings.Contains(err.Error(), "404") { // It has just been preempted.
				c.T.Error(err)
			}
		}
	}
}
