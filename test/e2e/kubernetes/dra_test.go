package kubernetes

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesDRA schedules the GPUs of NVIDIA's DRA driver, by extended resource and by claim template.
// Unmanaged claims reduce the capacity, and pods that claim other devices are ungated at once.
func TestKubernetesDRA(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	for class, spec := range map[string]object{"gpu.nvidia.com": {"extendedResourceName": "nvidia.com/gpu"}, "net": {}} {
		spec["selectors"] = []object{{"cel": object{"expression": fmt.Sprintf("device.driver == %q", class)}}}
		harness.Must(t, c.Create(c.ctx, object{"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass", "metadata": object{"name": class}, "spec": spec}))
	}
	for _, name := range []string{"one", "two"} {
		has := object{"cpu": "64", "memory": "512Gi", "pods": "110"}
		harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Node", "metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name}}, "status": object{"capacity": has, "allocatable": has}}))
		harness.Must(t, c.PublishResourceSlice(c.ctx, name, 8))
	}

	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": object{"name": "theirs", "namespace": "default"}, "spec": devices("gpu.nvidia.com", 2)}))
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"name": "theirs", "namespace": "default"}, "spec": claiming("resourceClaimName", "theirs")}))
	c.until("an unmanaged pod runs on two GPUs", func() bool { run, _ := c.countPods("default"); return run == 1 })

	c.until("the unmanaged pod's GPUs are marked unavailable", func() bool {
		taken := 0
		for g, err := range pool.GPUs(c.ctx, client.GPUQuery{}) {
			harness.Must(t, err)
			if strings.Contains(g.Why, "ResourceClaim default/theirs") {
				taken++
			}
		}
		return taken == 2
	})

	c.job("research", "whole", 1, 8, "sleep", "infinity")
	c.until("the first job has the other node", func() bool { run, _ := c.countPods("research"); return run == 1 })
	for name, x := range map[string]struct {
		class string
		n     int
	}{"four": {"gpu.nvidia.com", 4}, "wire": {"net", 1}} {
		harness.Must(t, c.Create(c.ctx, object{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaimTemplate", "metadata": object{"name": name, "namespace": "research"}, "spec": object{"spec": devices(x.class, x.n)}}))
	}
	for _, name := range []string{"a", "b"} {
		harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"name": name, "namespace": "research"}, "spec": claiming("resourceClaimTemplateName", "four")}))
		c.until("the pod is queued", func() bool { return strings.HasPrefix(c.task(pool, "Pod/"+name).Request, "4 whole GPUs") })
	}
	c.until("one of the two pods runs on the six free GPUs", func() bool { run, wait := c.countPods("research"); return run == 2 && wait == 1 })
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"name": "wire", "namespace": "research"}, "spec": claiming("resourceClaimTemplateName", "wire")}))
	c.until("a pod that claims no GPUs is left to kube-scheduler", func() bool {
		_, wait := c.countPods("research")
		return len(c.pods("research")) == 4 && wait == 1
	})
	// Kubernetes 1.34 releases the claim behind an extended resource only when its pod is deleted.
	_, err := c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs/whole?propagationPolicy=Background", nil)
	harness.Must(t, err)
	c.until("the queued pod runs", func() bool { run, wait := c.countPods("research"); return run == 2 && wait == 0 })

	evictsEnlargedClaim(c, pool)
	countsOtherClass(c, pool)
}

// evictsEnlargedClaim: a tenant replaces a claim by a larger one after its pod was admitted.
func evictsEnlargedClaim(c *realCluster, pool *client.Client) {
	const claim = "/apis/resource.k8s.io/v1/namespaces/research/resourceclaims/grows"
	c.create("resource.k8s.io/v1", "ResourceClaim", "research/grows", object{"spec": devices("gpu.nvidia.com", 1)})
	spec := claiming("resourceClaimName", "grows")
	spec["nodeSelector"] = object{"later": "yes"}
	c.create("v1", "Pod", "research/grows", object{"spec": spec})
	c.awaitText("pods/grows", `"reason":"Unschedulable"`)
	_, err := c.Call(c.ctx, http.MethodDelete, claim, nil)
	harness.Must(c.T, err)
	c.until("the claim is gone", func() bool { _, err := c.Call(c.ctx, http.MethodGet, claim, nil); return err != nil })
	c.create("resource.k8s.io/v1", "ResourceClaim", "research/grows", object{"spec": devices("gpu.nvidia.com", 2)})
	for _, node := range []string{"one", "two"} {
		c.change("/api/v1/nodes/"+node, object{"metadata": object{"labels": object{"later": "yes"}}})
	}
	c.awaitText("events?fieldSelector=involvedObject.name=grows", "its ResourceClaims hold more GPUs than")
	c.until("its task has ended", func() bool { return slices.Contains([]string{"failed", "cancelled"}, c.task(pool, "Pod/grows").State) })
}

// countsOtherClass: GPUs count against the quota also through a DeviceClass that an admin has added.
func countsOtherClass(c *realCluster, pool *client.Client) {
	c.create("resource.k8s.io/v1", "DeviceClass", "fast", object{"spec": object{"selectors": []object{{"cel": object{"expression": `device.driver == "gpu.nvidia.com"`}}}}})
	c.manageNamespace("small")
	_, err := pool.PutTenant(c.ctx, "small", apitype.TenantSpec{LimitGPUs: 1})
	harness.Must(c.T, err)
	c.create("resource.k8s.io/v1", "ResourceClaimTemplate", "small/fast", object{"spec": object{"spec": devices("fast", 1)}})
	for _, name := range []string{"first", "second"} {
		c.create("v1", "Pod", "small/"+name, object{"spec": claiming("resourceClaimTemplateName", "fast")})
		c.until("it has a task", func() bool { return c.task(pool, "Pod/"+name).ID != 0 })
	}
	c.until("one runs and one waits", func() bool { run, wait := c.countPods("small"); return run == 1 && wait == 1 })
	if x := c.task(pool, "Pod/second"); x.State != "queued" {
		c.T.Errorf("the pod beyond the limit is %s", x.State)
	}
}

// devices returns a claim's spec.
func devices(class string, n int) object {
	return object{"devices": object{"requests": []object{{"name": "main", "exactly": object{"deviceClassName": class, "count": n}}}}}
}

// claiming is a pod with a claim.
func claiming(by, name string) object {
	spec := template(0, "sleep", "infinity")
	spec["resourceClaims"] = []object{{"name": "main", by: name}}
	spec["containers"].([]object)[0]["resources"] = object{"claims": []object{{"name": "main"}}} //nolint:forcetypeassert // as made
	return spec
}
