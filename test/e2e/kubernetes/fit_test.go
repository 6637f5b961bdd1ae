package kubernetes

import (
	"maps"
	"net/http"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesVolumes: a pod goes to the node of its volume, also if that is bound while the pod
// waits. Without its volume it takes no GPUs.
func TestKubernetesVolumes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.change("/api/v1/nodes/node-2", object{"metadata": object{"labels": object{"disk": "fast"}}})
	c.create("storage.k8s.io/v1", "StorageClass", "local", object{"provisioner": "example.com/local", "volumeBindingMode": "WaitForFirstConsumer"})
	size, modes := object{"storage": "1Gi"}, []string{"ReadWriteOnce"}
	claim := func(name string) {
		c.create("v1", "PersistentVolumeClaim", "research/"+name, object{"spec": object{
			"accessModes": modes, "storageClassName": "local", "resources": object{"requests": size},
		}})
	}
	bind := func(name string) {
		where := []object{{"matchExpressions": []object{{"key": "disk", "operator": "Exists"}}}}
		c.create("v1", "PersistentVolume", name, object{"spec": object{
			"accessModes": modes, "storageClassName": "local", "capacity": size, "local": object{"path": "/data"},
			"claimRef": object{"namespace": "research", "name": name}, "nodeAffinity": object{"required": object{"nodeSelectorTerms": where}},
		}})
	}
	with := func(name string) object {
		return object{"volumes": []object{{"name": "data", "persistentVolumeClaim": object{"claimName": name}}}}
	}
	bind("home")
	claim("home")
	c.awaitText("persistentvolumeclaims/home", `"phase":"Bound"`)
	c.bare("notebook", 8, with("home"))
	c.awaitBoundTo("notebook", "node-2")

	c.bare("late", 8, with("results"))
	c.awaitText("events", "its PersistentVolumeClaim results does not exist")
	c.job("research", "fills", 2, 8, "sleep", "infinity")
	c.until("the cluster is full", func() bool { run, _ := c.countPods("research"); return run == 3 })
	claim("results")
	c.until("it waits for any node", func() bool { return c.task(pool, "Pod/late").State == "queued" })
	was := c.task(pool, "Pod/late").ID
	bind("results")
	c.awaitText("persistentvolumeclaims/results", `"phase":"Bound"`)
	c.finish("research", "fills")
	c.until("it waits for one node", func() bool { return strings.Contains(c.task(pool, "Pod/late").Reason.Message, "on host node-2") })
	c.StopWith(syscall.SIGKILL)
	c.finish("research", "notebook")
	c.Start()
	c.awaitBoundTo("late", "node-2")
	if is := c.task(c.Ready(c.ctx), "Pod/late").ID; is != was {
		t.Errorf("the pod lost its queue position: task %d became %d", was, is)
	}
}

// TestKubernetesCrowded: the CPU of pods without GPUs counts, and that of init containers.
func TestKubernetesCrowded(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	needs := func(cpus string) []object {
		return []object{{"name": "work", "image": "busybox", "command": []string{"sleep", "infinity"}, "resources": object{"requests": object{"cpu": cpus}}}}
	}
	c.bare("database", 0, object{"nodeName": "node-0", "containers": needs("40")})
	c.bare("first", 1, object{"initContainers": needs("40")})
	c.awaitBoundTo("first", "node-1")
	c.bare("second", 1, object{"initContainers": needs("40")})
	c.until("it waits", func() bool { return c.task(pool, "Pod/second").State == "queued" })
	c.finish("research", "database")
	c.awaitBoundTo("second", "node-0")

	app := object{"app": "api"} // its pods grow, and do not fit into their old places
	c.create("apps/v1", "Deployment", "research/api", object{"spec": object{
		"replicas": 2, "strategy": object{"type": "Recreate"}, "selector": object{"matchLabels": app},
		"template": object{"metadata": object{"labels": app}, "spec": template(1, "sleep", "infinity")},
	}})
	c.until("they run", func() bool { run, _ := c.countPods("research"); return run == 4 })
	c.change("/apis/apps/v1/namespaces/research/deployments/api", object{"spec": object{"template": object{"spec": object{"initContainers": needs("20")}}}})
	c.until("both resizes are recorded", func() bool {
		said, _ := c.gpupool("events")
		run, _ := c.countPods("research")
		return strings.Count(said, "now, set by the site") == 2 && run == 4
	})
}

// TestKubernetesUnschedulablePods checks that a pod with another scheduling gate holds no GPUs, that an unschedulable bare
// pod is not evicted, and that configured taints are tolerated.
func TestKubernetesUnschedulablePods(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	port := object{"initContainers": []object{{
		"name": "web", "image": "busybox", "restartPolicy": "Always", "ports": []object{{"containerPort": 80, "hostPort": 80}},
	}}}
	c.bare("first", 1, port)
	c.awaitBoundTo("first", "node-0")
	c.bare("second", 1, port)
	c.awaitText("pods/second", "free ports")
	c.until("the task keeps waiting for its pod to start", func() bool {
		x := c.task(pool, "Pod/second")
		if x.State != "starting" || x.Epoch != 1 {
			t.Fatalf("the start was abandoned: %+v", x.Reason)
		}
		said, _ := c.gpupool("show", "2")
		return strings.Contains(said, "free ports")
	})
	c.finish("research", "first")
	c.awaitBoundTo("second", "node-0")

	c.bare("approved", 1, object{"schedulingGates": []object{{"name": "example.com/approval"}}})
	c.awaitText("events", "the scheduling gate example.com/approval")
	c.change("/api/v1/nodes/node-0", object{"spec": object{"taints": []object{{"key": "sku", "value": "gpu", "effect": "NoSchedule"}}}})
	c.restartWith("kubernetes: {tolerate: [sku]}")
	c.change("/api/v1/namespaces/research/pods/approved", object{"spec": object{"schedulingGates": []object{{"name": "gpupool.dev/placement"}}}})
	c.awaitBoundTo("approved", "node-0")
	c.bare("apart", 1, object{"affinity": object{"podAntiAffinity": object{"requiredDuringSchedulingIgnoredDuringExecution": []object{{"topologyKey": "rack"}}}}})
	c.awaitText("pods/apart", `"phase":"Running"`)
	if said, code := c.gpupool("run", "--tenant", "research", "--image", "busybox", "-d", "--", "sleep", "infinity"); code != 0 {
		t.Fatal(said)
	}
	c.until("a task submitted to gpupool runs", func() bool { run, _ := c.countPods("gpupool"); return run == 1 })
}

// create makes an object that is called NAME or NAMESPACE/NAME.
func (c *realCluster) create(version, kind, name string, x object) {
	c.T.Helper()
	x["apiVersion"], x["kind"], x["metadata"] = version, kind, object{"name": name}
	if namespace, name, is := strings.Cut(name, "/"); is {
		x["metadata"] = object{"namespace": namespace, "name": name}
	}
	harness.Must(c.T, c.Create(c.ctx, x))
}

func (c *realCluster) change(path string, to object) {
	c.T.Helper()
	_, err := c.Call(c.ctx, http.MethodPatch, path, to)
	harness.Must(c.T, err)
}

// bare makes a pod in the namespace research. It has no controller, so it has only one try.
func (c *realCluster) bare(name string, gpus int, more object) {
	spec := template(gpus, "sleep", "infinity")
	maps.Copy(spec, more)
	c.create("v1", "Pod", "research/"+name, object{"spec": spec})
}

// awaitText waits until an object in the namespace research contains a text.
func (c *realCluster) awaitText(path, what string) {
	c.T.Helper()
	c.until(path+" says "+what, func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/research/"+path, nil)
		return err == nil && strings.Contains(string(text), what)
	})
}

// awaitBoundTo waits until a pod there is bound, and fails if that is to another node.
func (c *realCluster) awaitBoundTo(pod, node string) {
	c.T.Helper()
	c.until(pod+" is on "+node, func() bool {
		var p corev1.Pod
		if c.list("/api/v1/namespaces/research/pods/"+pod, &p); p.Name == "" {
			c.T.FailNow()
		}
		if p.Spec.NodeName != "" && p.Spec.NodeName != node {
			c.T.Fatalf("%s is bound to %s, not to %s", pod, p.Spec.NodeName, node)
		}
		return p.Spec.NodeName == node
	})
}
