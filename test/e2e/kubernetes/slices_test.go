package kubernetes

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

// migNode adds a node with static MIG instances, advertised as NVIDIA's device plugin does.
func (c *realCluster) migNode(name, product string, gpus int, resources object) {
	has := object{"cpu": "64", "memory": "512Gi", "pods": "110"}
	maps.Copy(has, resources)
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Node", "status": object{"capacity": has, "allocatable": has}, "metadata": object{
		"name": name, "labels": object{"nvidia.com/gpu.product": product, "nvidia.com/gpu.memory": "81559", "nvidia.com/gpu.count": fmt.Sprint(gpus)},
	}}))
}

// jobRequesting creates a Job of one pod that requests a resource, optionally with the annotation for a fraction.
func (c *realCluster) jobRequesting(name, resource, less string, command ...string) {
	spec := template(0, command...)
	spec["restartPolicy"] = "Never"
	spec["containers"].([]object)[0]["resources"] = object{"limits": object{resource: "1"}} //nolint:forcetypeassert // made above
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": "research"}, "spec": object{
		"template": object{"metadata": object{"annotations": object{"gpupool.dev/gpus": less}}, "spec": spec},
	}}))
}

// placed returns the node and resources of a Job's pod, or "" if it is not running.
func (c *realCluster) placed(namespace, job string) string {
	text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/"+namespace+"/pods", nil)
	harness.Must(c.T, err)
	var l struct {
		Items []struct {
			Metadata struct{ Name string }
			Spec     struct {
				NodeName   string
				Containers []struct {
					Resources struct{ Limits map[string]string }
				}
			}
			Status struct{ Phase string }
		}
	}
	harness.Must(c.T, json.Unmarshal(text, &l))
	for _, p := range l.Items {
		if strings.HasPrefix(p.Metadata.Name, job+"-") && p.Status.Phase == "Running" {
			return fmt.Sprintf("%s %v", p.Spec.NodeName, p.Spec.Containers[0].Resources.Limits)
		}
	}
	return ""
}

// TestKubernetesSlices uses static MIG instances under both strategies of the device plugin. A request for a
// fraction gets the smallest instance that fits.
func TestKubernetesSlices(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1) // and 8 whole ones
	c.migNode("mixed", "NVIDIA-H100-80GB-HBM3", 2, object{"nvidia.com/mig-1g.10gb": "4", "nvidia.com/mig-2g.20gb": "2", "nvidia.com/mig-3g.40gb": "2"})
	c.migNode("single", "NVIDIA-H100-80GB-HBM3-MIG-4g.40gb", 1, object{"nvidia.com/gpu": "1"})
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.until("the MIG resources are published for admission", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/gpupool/serviceaccounts/gpupool", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "1g.10gb 143 9984,2g.20gb 286 20090,3g.40gb 429 40448")
	})
	for _, x := range []struct{ name, resource, less, on string }{
		{"profile", "nvidia.com/mig-2g.20gb", "", "mixed map[nvidia.com/mig-2g.20gb:1]"},
		{"seventh", "nvidia.com/gpu", "1/7", "mixed map[nvidia.com/mig-1g.10gb:1]"},
		{"memory", "nvidia.com/gpu", "30GiB", "mixed map[nvidia.com/mig-3g.40gb:1]"},
		{"half", "nvidia.com/gpu", "0.5", "single map[nvidia.com/gpu:1]"},
		{"most", "nvidia.com/gpu", "0.9", "node-0 map[nvidia.com/gpu:1]"},
		{"whole", "nvidia.com/gpu", "", "node-0 map[nvidia.com/gpu:1]"},
	} {
		c.jobRequesting(x.name, x.resource, x.less, "sleep", "infinity")
		c.until(x.name+" runs on "+x.on, func() bool {
			on := c.placed("research", x.name)
			if on != "" && on != x.on {
				t.Fatalf("%s runs on %s, wanted %s", x.name, on, x.on)
			}
			return on != ""
		})
	}
	c.jobRequesting("more", "nvidia.com/mig-3g.40gb", "", "sleep", "infinity")
	c.jobRequesting("waits", "nvidia.com/mig-3g.40gb", "", "sleep", "infinity")
	c.until("the last pod is queued, since only two such instances exist", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/research/events", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "ahead of it: needs 3g.40gb")
	})

	task, err := pool.Submit(c.ctx, apitype.TaskSpec{GPUs: "1/7", Tenant: "research", Image: "busybox", Command: []string{"sleep", "infinity"}}, "")
	harness.Must(t, err)
	c.until("a task submitted to gpupool gets a MIG instance too", func() bool { return c.placed("gpupool", "gpupool") != "" })
	if on := c.placed("gpupool", "gpupool"); on != "mixed map[nvidia.com/mig-1g.10gb:1]" {
		t.Errorf("task %d runs on %s", task.ID, on)
	}

	before := c.pods("research")
	c.StopWith(syscall.SIGKILL) // as when another version is installed
	c.Start()
	c.Ready(c.ctx)
	_, err = c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs/more?propagationPolicy=Background", nil)
	harness.Must(t, err)
	c.until("the queued pod gets its MIG instance", func() bool { return c.placed("research", "waits") == "mixed map[nvidia.com/mig-3g.40gb:1]" })
	now := c.pods("research")
	for _, p := range before {
		same := func(o seenPod) bool { return o.Metadata.UID == p.Metadata.UID }
		if !strings.HasPrefix(p.Metadata.Name, "more-") && !slices.ContainsFunc(now, same) {
			t.Errorf("pod %s did not outlive the server's restart", p.Metadata.Name)
		}
	}
}

// TestKubernetesFractionsTakeWhatIsFree creates three pods at once, to which admission gives the same one instance.
// A request for memory then waits for a GPU that has it.
func TestKubernetesFractionsTakeWhatIsFree(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	c.migNode("mixed", "NVIDIA-H100-80GB-HBM3", 1, object{"nvidia.com/mig-1g.10gb": "1", "nvidia.com/mig-2g.20gb": "1"})
	c.migNode("whole", "NVIDIA-H100-80GB-HBM3", 2, object{"nvidia.com/gpu": "2"})
	c.Ready(c.ctx)
	c.manageNamespace("research")
	c.until("the free resources are published for admission", func() bool {
		return strings.Contains(fmt.Sprint(listItems[object](c, "/api/v1/namespaces/gpupool/serviceaccounts")), "nvidia.com/gpu,nvidia.com/mig-1g.10gb")
	})
	c.jobRequesting("huge", "nvidia.com/gpu", "200GiB", "sleep", "infinity")
	labels := object{"app": "small"}
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": object{"name": "small", "namespace": "research"}, "spec": object{
		"replicas": 3, "selector": object{"matchLabels": labels},
		"template": object{"metadata": object{"labels": labels, "annotations": object{"gpupool.dev/gpus": "1/7"}}, "spec": template(1, "sleep", "infinity")},
	}}))
	c.until("all three run", func() bool { run, _ := c.countPods("research"); return run >= 3 })
	if on := c.placed("research", "huge"); on != "" {
		t.Errorf("a pod that needs 200GiB runs on %s", on)
	}
}
