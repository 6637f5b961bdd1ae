package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/resource"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

const (
	productSXM  = "NVIDIA-A100-SXM4-80GB"
	productPCIe = "NVIDIA-A100-80GB-PCIe" // gpupool knows both as one model
	smallMIG    = "nvidia.com/mig-1g.10gb"
)

// TestKubernetesQuota: every GPU pod is queued and counted, whatever constrains its node.
func TestKubernetesQuota(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	for i, product := range []string{productSXM, productPCIe, productSXM, productSXM} {
		c.labelledNode(fmt.Sprint("node-", i), 4, object{"zone": fmt.Sprint("zone-", i%2), "nvidia.com/gpu.product": product})
	}
	c.migNode("mig", "NVIDIA-H100-80GB-HBM3", 1, object{smallMIG: "7"})
	c.until("the nodes are known", func() bool { return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Health == "ok" }) == 17 })
	for _, step := range []struct {
		name string
		run  func(*realCluster, *client.Client)
	}{
		{"product", selectsProduct}, {"follows", followsScheduler}, {"cordon", avoidsCordonedNode}, {"random", limitsRandomPods},
		{"large", limitsLargeSelection}, {"replicas", showsReplicas}, {"namespaces", sharesTenant},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			c := &realCluster{c.Plane, &harness.Server{T: t, Data: c.Data, Addr: c.Addr, Flags: c.Flags}, c.ctx}
			step.run(c, pool)
			c.deleteAll("research")
			c.until("no GPU is held", func() bool { return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Milli > 0 }) == 0 })
		})
		if !passed {
			return
		}
	}
}

// sharesTenant: two namespaces share one quota once the configuration says so. The server finds the change in its file
// by itself, as it must when Helm has replaced a Secret.
func sharesTenant(c *realCluster, pool *client.Client) {
	c.manageNamespace("research-dev")
	config, err := os.OpenFile(c.Flags[2], os.O_APPEND|os.O_WRONLY, 0)
	harness.Must(c.T, err)
	_, err = config.WriteString("\ntenants: [{name: lab, limit_gpus: 1, namespaces: [research, research-dev]}]\n")
	harness.Must(c.T, errors.Join(err, config.Close()))
	c.until("the tenant exists", func() bool { said, _ := c.gpupool("tenants"); return strings.Contains(said, "lab") })
	c.bare("lab-first", 1, nil)
	c.until("the first pod runs", func() bool { return c.task(pool, "Pod/lab-first").State == "running" })
	c.labelledPod("research-dev", "lab-second", podSpec(1))
	c.until("the second is queued", func() bool { return c.task(pool, "Pod/lab-second").State == "queued" })
	if first, second := c.task(pool, "Pod/lab-first"), c.task(pool, "Pod/lab-second"); first.Tenant != "lab" || second.Tenant != "lab" {
		c.T.Errorf("their tenants are %s and %s", first.Tenant, second.Tenant)
	}
	c.deleteAll("research")
	c.until("the second pod runs", func() bool { return c.task(pool, "Pod/lab-second").State == "running" })
	c.deleteAll("research-dev")
}

// selectsProduct: two products have one model name. A pod goes to the one that it selects, at its first attempt.
func selectsProduct(c *realCluster, pool *client.Client) {
	c.bare("ballast", 1, onHost("node-0"))
	c.awaitBoundTo("ballast", "node-0")
	c.bare("pcie", 1, object{"nodeSelector": object{"nvidia.com/gpu.product": productPCIe}})
	c.awaitBoundTo("pcie", "node-1")
	if x := c.task(pool, "Pod/pcie"); x.Epoch != 1 {
		c.T.Errorf("it took %d attempts: %s", x.Epoch, x.Reason.Message)
	}
}

// followsScheduler: the engine would pack these pods on one node. Their GPUs are held where they really run. A pod
// without a node holds none, and one whose selector matches nothing runs once a node does.
func followsScheduler(c *realCluster, pool *client.Client) {
	for i := range 5 {
		c.labelledPod("research", fmt.Sprint("apart-", i), podSpec(1, antiAffinity(corev1.LabelHostname)))
	}
	c.bare("later", 2, object{"nodeSelector": object{"pool": "new"}})
	c.until("one GPU is held on each node", func() bool {
		held := map[string]int{}
		c.countGPUs(pool, func(g apitype.GPU) bool { held[g.Host] += g.Milli; return true })
		run, wait := c.countPods("research")
		return run == 4 && wait == 0 && maps.Equal(held, map[string]int{"node-0": 1000, "node-1": 1000, "node-2": 1000, "node-3": 1000, "mig": 0})
	})
	c.change("/api/v1/nodes/node-3", object{"metadata": object{"labels": object{"pool": "new"}}})
	c.until("the late pod's GPUs are held too", func() bool {
		return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Host == "node-3" && g.Milli > 0 }) == 3
	})
}

// avoidsCordonedNode: the engine prefers a partly used node, and has not heard of its cordon yet.
func avoidsCordonedNode(c *realCluster, _ *client.Client) {
	c.bare("ballast", 1, onHost("node-0"))
	c.awaitBoundTo("ballast", "node-0")
	c.change("/api/v1/nodes/node-0", object{"spec": object{"unschedulable": true}})
	c.bare("bare", 1, nil)
	c.jobOf("job", 0, template(1, "sleep", "infinity"))
	c.until("all run", func() bool { run, _ := c.countPods("research"); return run == 3 })
	c.change("/api/v1/nodes/node-0", object{"spec": object{"unschedulable": false}})
}

// limitsRandomPods is a property test. At every change of a pod, no tenant's ungated pods ask for more than its
// limit; and every pod that can run does run.
func limitsRandomPods(c *realCluster, pool *client.Client) {
	const pods = 60
	limits := map[string]int{"small": 3, "medium": 6, "large": 12}
	tenants := slices.Sorted(maps.Keys(limits))
	for _, name := range tenants {
		c.manageNamespace(name)
		_, err := pool.PutTenant(c.ctx, name, apitype.TenantSpec{LimitGPUs: float64(limits[name])})
		harness.Must(c.T, err)
	}
	ctx, stop := context.WithCancel(c.ctx)
	peaks := make(chan map[string]float64)
	go func() { peaks <- c.peakUsage(ctx) }()
	random := rand.New(rand.NewPCG(1, 2))
	for i := range pods {
		spec, kind := randomPodSpec(random)
		tenant, name := tenants[random.IntN(len(tenants))], fmt.Sprint(kind, "-", i)
		if kind != "nowhere" && random.IntN(3) == 0 {
			spec["restartPolicy"] = "Never"
			c.create("batch/v1", "Job", tenant+"/"+name, object{"spec": object{"template": object{"metadata": object{"labels": labelsFor(spec)}, "spec": spec}}})
		} else {
			c.labelledPod(tenant, name, spec)
		}
	}
	ended := map[string]bool{}
	c.until("every pod has run", func() bool {
		for _, tenant := range tenants {
			for _, p := range c.pods(tenant) {
				path := "/api/v1/namespaces/" + tenant + "/pods/" + p.Metadata.Name
				switch hopeless := strings.HasPrefix(p.Metadata.Name, "nowhere"); {
				case ended[path] || random.IntN(4) > 0:
				case p.Status.Phase == "Running":
					c.change(path, object{"metadata": object{"annotations": object{"done": "yes"}}})
					ended[path] = true
				case hopeless && len(p.Spec.SchedulingGates) == 0:
					_, err := c.Call(c.ctx, http.MethodDelete, path, nil)
					harness.Must(c.T, err)
					ended[path] = true
				}
			}
		}
		return len(ended) == pods
	})
	stop()
	peak := <-peaks
	for _, name := range tenants {
		c.T.Logf("tenant %s: at most %.2f GPUs at once, limit %d", name, peak[name], limits[name])
		if peak[name] > float64(limits[name])+1e-9 || peak[name] == 0 {
			c.T.Errorf("tenant %s held %.2f GPUs, and its limit is %d", name, peak[name], limits[name])
		}
	}
}

// randomPodSpec combines a request for GPUs with up to two constraints. The kind "nowhere" can never be scheduled.
func randomPodSpec(random *rand.Rand) (spec object, kind string) {
	gpus := 1 + random.IntN(3)
	switch random.IntN(10) {
	case 0:
		spec = template(0, "sleep", "infinity")
		spec["containers"].([]object)[0]["resources"] = object{"limits": object{smallMIG: fmt.Sprint(gpus)}}
		return spec, "mig"
	case 1:
		return podSpec(gpus, object{"nodeSelector": object{"zone": "none"}}), "nowhere"
	}
	zone := fmt.Sprint("zone-", random.IntN(2))
	constraints := []object{
		{},
		{"nodeSelector": object{"zone": zone}},
		{"nodeSelector": object{"nvidia.com/gpu.product": productPCIe}},
		{"affinity": object{"nodeAffinity": object{"requiredDuringSchedulingIgnoredDuringExecution": object{"nodeSelectorTerms": []object{
			{"matchExpressions": []object{{"key": corev1.LabelHostname, "operator": "NotIn", "values": []string{"node-0"}}}},
		}}}}},
		antiAffinity(corev1.LabelHostname),
		antiAffinity("zone"),
		{"topologySpreadConstraints": []object{{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": object{"matchLabels": object{"app": "x"}}}}},
		{"initContainers": []object{{"name": "first", "image": "busybox", "resources": object{"limits": object{"nvidia.com/gpu": "3"}}}}},
		{"initContainers": []object{{"name": "web", "image": "busybox", "restartPolicy": "Always", "ports": []object{{"containerPort": 80, "hostPort": 80}}}}},
	}
	return podSpec(gpus, constraints[random.IntN(len(constraints))], constraints[random.IntN(len(constraints))]), "pod"
}

// peakUsage watches all pods until ctx ends. It returns the most GPUs that the ungated, unfinished pods of each
// namespace asked for at once.
func (c *realCluster) peakUsage(ctx context.Context) map[string]float64 {
	peak, held := map[string]float64{}, map[string]map[string]float64{}
	c.Watch(ctx, "/api/v1/pods", func(text json.RawMessage) (bool, error) { //nolint:errcheck // it ends with ctx; an empty result fails the test
		var p corev1.Pod
		if err := json.Unmarshal(text, &p); err != nil {
			return false, err
		}
		if held[p.Namespace] == nil {
			held[p.Namespace] = map[string]float64{}
		}
		delete(held[p.Namespace], p.Name)
		ended := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed || p.DeletionTimestamp != nil && p.Spec.NodeName == ""
		if len(p.Spec.SchedulingGates) == 0 && !ended {
			asks := resource.PodLimits(&p, resource.PodResourcesOptions{})
			whole, instances := asks["nvidia.com/gpu"], asks[smallMIG]
			held[p.Namespace][p.Name] = float64(whole.Value()) + float64(instances.Value())/7
		}
		sum := 0.0
		for _, n := range held[p.Namespace] {
			sum += n
		}
		peak[p.Namespace] = max(peak[p.Namespace], sum)
		return false, nil
	})
	return peak
}

// limitsLargeSelection: a selector that matches over a hundred nodes, but not all. Deleted nodes are forgotten.
func limitsLargeSelection(c *realCluster, pool *client.Client) {
	const nodes = 101
	isLarge := func(g apitype.GPU) bool { return strings.HasPrefix(g.Host, "large-") }
	for i := range nodes {
		c.labelledNode(fmt.Sprint("large-", i), 1, object{"zone": "large"})
	}
	c.until("the nodes are known", func() bool { return c.countGPUs(pool, isLarge) == nodes })
	_, err := pool.PutTenant(c.ctx, "research", apitype.TenantSpec{LimitGPUs: 1})
	harness.Must(c.T, err)
	for _, name := range []string{"first", "second"} {
		c.bare(name, 1, object{"nodeSelector": object{"zone": "large"}})
		c.until("it has a task", func() bool { return c.task(pool, "Pod/"+name).ID != 0 })
	}
	c.awaitText("events", "of its quota limit of 1")
	c.until("one runs", func() bool { run, wait := c.countPods("research"); return run == 1 && wait == 1 })
	if node := c.runningOn("research", "first"); !strings.HasPrefix(node, "large-") {
		c.T.Errorf("it runs on %q", node)
	}
	c.deleteAll("research")
	c.until("both are gone", func() bool { return len(c.pods("research")) == 0 })
	_, err = c.Call(c.ctx, http.MethodDelete, "/api/v1/nodes?labelSelector=zone=large", nil)
	harness.Must(c.T, err)
	c.until("the nodes are forgotten", func() bool { return c.countGPUs(pool, isLarge) == 0 })
}

// showsReplicas: a time-sliced replica is not called an exclusive GPU, nor joined with others. The admin's own task needs no
// --tenant, although namespaces have become tenants.
func showsReplicas(c *realCluster, pool *client.Client) {
	c.labelledNode("shared", 8, object{"nvidia.com/gpu.product": productSXM + "-SHARED", "nvidia.com/gpu.replicas": "4"})
	c.until("the node is known", func() bool { return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Host == "shared" }) == 8 })
	if _, err := pool.Submit(c.ctx, apitype.TaskSpec{GPUs: "6", Image: "busybox", Command: []string{"true"}}, ""); err == nil || !strings.Contains(err.Error(), "replica") {
		c.T.Errorf("six time-slicing replicas were accepted as six GPUs: %v", err)
	}
	c.bare("one", 1, onHost("shared"))
	var task apitype.Task
	c.until("it runs", func() bool { task = c.task(pool, "Pod/one"); return task.State == "running" })
	if said, _ := c.gpupool("show", fmt.Sprint(task.ID)); !strings.Contains(said, "time-slicing") || strings.Contains(said, "exclusive") {
		c.T.Errorf("show says:\n%s", said)
	}
	if said, _ := c.gpupool("gpus"); strings.Count(said, "(replica)") != 8 {
		c.T.Errorf("gpus says:\n%s", said)
	}
}

func (c *realCluster) labelledNode(name string, gpus int, labels object) {
	has := object{"nvidia.com/gpu": fmt.Sprint(gpus), "cpu": "64", "memory": "512Gi", "pods": "110"}
	all := object{corev1.LabelHostname: name, "nvidia.com/gpu.product": productSXM, "nvidia.com/gpu.memory": "81920"}
	maps.Copy(all, labels)
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Node", "status": object{"capacity": has, "allocatable": has}, "metadata": object{"name": name, "labels": all}}))
}

// labelsFor lets pods repel only those with the same anti-affinity. kube-scheduler 1.34 takes five minutes to
// retry a pod that was repelled by another pod's rule alone.
func labelsFor(spec object) object {
	labels := object{"app": "x"}
	for _, key := range []string{corev1.LabelHostname, "zone"} {
		if reflect.DeepEqual(spec["affinity"], antiAffinity(key)["affinity"]) {
			labels["apart"] = strings.ReplaceAll(key, "/", ".")
		}
	}
	return labels
}

func (c *realCluster) labelledPod(namespace, name string, spec object) {
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "spec": spec, "metadata": object{"namespace": namespace, "name": name, "labels": labelsFor(spec)}}))
}

func podSpec(gpus int, more ...object) object {
	spec := template(gpus, "sleep", "infinity")
	for _, x := range more {
		maps.Copy(spec, x)
	}
	return spec
}

func antiAffinity(topologyKey string) object {
	return object{"affinity": object{"podAntiAffinity": object{"requiredDuringSchedulingIgnoredDuringExecution": []object{
		{"topologyKey": topologyKey, "labelSelector": object{"matchLabels": object{"apart": strings.ReplaceAll(topologyKey, "/", ".")}}},
	}}}}
}

func (c *realCluster) deleteAll(namespace string) {
	for _, path := range []string{"/apis/batch/v1/namespaces/" + namespace + "/jobs?propagationPolicy=Background", "/api/v1/namespaces/" + namespace + "/pods"} {
		_, err := c.Call(c.ctx, http.MethodDelete, path, nil)
		harness.Must(c.T, err)
	}
}
