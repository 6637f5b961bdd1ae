package kubernetes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	resourcev1 "k8s.io/api/resource/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesOnDemand: the DRA driver makes MIG instances on demand. The scheduler alone puts a
// small one where it blocks a large one. The pool fills the GPU, and keeps the other whole.
func TestKubernetesOnDemand(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	c.exactDevices()
	c.draNode("one", nil, nil)
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.claimsFor("research")

	c.byTemplate("default", "first-match", "1g.10gb")
	c.awaitDevice("default", "first-match", "gpu-0-mig-1g10gb-19-0") // a 4g.40gb has no other place
	c.until("the GPU is marked unavailable", func() bool { return c.countUnavailable(pool) == 1 })
	c.byLimit("research", "whole", "nvidia.com/gpu", "")
	c.awaitDevice("research", "whole", "gpu-1")
	c.finish("default", "first-match")
	c.until("the GPU is available again", func() bool { return c.countUnavailable(pool) == 0 })

	c.byLimit("research", "small", "nvidia.com/gpu", "1/7")
	c.awaitDevice("research", "small", "gpu-0-mig-1g10gb-19-6")
	c.finish("research", "whole")
	c.byTemplate("research", "medium", "2g.20gb")
	c.awaitDevice("research", "medium", "gpu-0-mig-2g20gb-14-4")
	gated, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/research/pods?dryRun=All", podRequesting("large", "nvidia.com/mig-4g.40gb", ""))
	harness.Must(t, err)
	c.StopWith(syscall.SIGKILL)
	_, err = c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/research/pods", json.RawMessage(gated)) // a gated pod does not need the webhook
	harness.Must(t, err)
	uid := c.pods("research")[0].Metadata.UID // as if the server had died just after it made the claim
	harness.Must(t, c.Create(c.ctx, object{
		"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "spec": instance("gpu", `device.attributes["gpu.nvidia.com"].profile == "4g.40gb"`),
		"metadata": object{"name": "gpupool-" + uid + "-0", "namespace": "research", "ownerReferences": []object{{"apiVersion": "v1", "kind": "Pod", "name": "large", "uid": uid, "controller": true}}},
	}))
	c.Start()
	c.awaitDevice("research", "large", "gpu-0-mig-4g40gb-5-0")

	pool = c.Ready(c.ctx)
	if said, code := c.gpupool("run", "-d", "--tenant", "research", "--gpus", "1", "--image", "busybox", "--", "sleep", "infinity"); code != 0 {
		t.Fatal(said)
	}
	c.awaitDevice("gpupool", "gpupool-", "gpu-1")
	if n := c.countUnavailable(pool); n != 0 {
		t.Errorf("%d GPUs allocated by gpupool are marked unavailable", n)
	}

	c.byLimit("research", "left", "nvidia.com/gpu", "20GB")
	c.until("it waits", func() bool { return c.task(pool, "Pod/left").State == "queued" })
	c.StopWith(syscall.SIGKILL)
	_, _, err = kubernetes.ReleaseCluster(c.ctx, c.Kubeconfig)
	harness.Must(t, err)
	c.finish("research", "large")
	c.awaitDevice("research", "left", "gpu-0-mig-1g20gb-15-0")
}

// TestKubernetesStaticDevices allocates existing MIG instances with the default configuration, and releases the
// devices of a pod that was never ungated.
func TestKubernetesStaticDevices(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	c.draNode("one", map[int]string{}, map[int]string{0: "3g.40gb", 5: "1g.10gb"})
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.claimsFor("research")
	c.byLimit("research", "whole", "nvidia.com/gpu", "")
	c.byLimit("research", "small", "nvidia.com/gpu", "1/7")
	c.awaitDevice("research", "whole", "gpu-0")
	c.awaitDevice("research", "small", "gpu-1-mig-1g10gb-19-5")

	doctor := exec.CommandContext(c.ctx, harness.Binary(t), "doctor", "--kubernetes")
	doctor.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig)
	if said, _ := doctor.CombinedOutput(); !strings.Contains(string(said), "1 GPU and 2 MIG instances") {
		t.Errorf("doctor says:\n%s", said)
	}

	c.byTemplate("research", "next", "1g.10gb")
	c.until("it waits", func() bool { return c.task(pool, "Pod/next").State == "queued" && len(c.claims()) == 3 })
	c.StopWith(syscall.SIGKILL)
	for _, k := range c.claims() { // as if the server had died before it lifted the gate
		if pod := k.OwnerReferences[0]; pod.Name == "next" {
			result := object{"request": "main", "driver": "gpu.nvidia.com", "pool": "one", "device": "gpu-1-mig-3g40gb-9-0"}
			_, err := c.Call(c.ctx, http.MethodPatch, "/apis/resource.k8s.io/v1/namespaces/research/resourceclaims/"+k.Name+"/status", object{"status": object{
				"allocation": object{"devices": object{"results": []object{result}}}, "reservedFor": []object{{"resource": "pods", "name": pod.Name, "uid": pod.UID}},
			}})
			harness.Must(t, err)
		}
	}
	c.Start()
	c.Ready(c.ctx)
	// It has a template too, whose claim the cluster names only once the pool has named its own.
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaimTemplate", "metadata": object{"name": "other", "namespace": "research"}, "spec": object{"spec": object{}}}))
	large := podRequesting("large", "nvidia.com/gpu", "30GiB")
	large["spec"].(object)["resourceClaims"] = []object{{"name": "other", "resourceClaimTemplateName": "other"}} //nolint:forcetypeassert // as made
	_, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/research/pods", large)
	harness.Must(t, err)
	c.awaitDevice("research", "large", "gpu-1-mig-3g40gb-9-0")
	c.finish("research", "small")
	c.awaitDevice("research", "next", "gpu-1-mig-1g10gb-19-5")
}

// TestKubernetesDevicesBeside: chosen devices beside a ResourceQuota, a template's config, an init
// container and an autoscaler. A pod that runs outlives the change of the setting.
func TestKubernetesDevicesBeside(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	whole := map[int]string{}
	c.draNode("one", whole, whole, whole, whole)
	c.manageNamespace("research")
	c.bare("before", 1, nil)
	c.awaitDevice("research", "before", "gpu-0")
	c.restartWith("kubernetes: {exact_devices: true, autoscale: 8}")
	pool := c.Ready(c.ctx)
	c.until("the webhook adds ResourceClaims", func() bool {
		text, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/research/pods?dryRun=All", podRequesting("try", "nvidia.com/gpu", ""))
		return err == nil && strings.Contains(string(text), "held-by-gpupool")
	})

	c.create("resource.k8s.io/v1", "ResourceClaimTemplate", "research/shared", object{"spec": object{"spec": object{"devices": object{
		"requests": []object{{"name": "main", "exactly": object{"deviceClassName": "gpu.nvidia.com"}}},
		"config":   []object{{"opaque": object{"driver": "gpu.nvidia.com", "parameters": object{"sharing": "TimeSlicing"}}}},
	}}}})
	c.bare("configured", 0, claiming("resourceClaimTemplateName", "shared"))
	c.awaitDevice("research", "configured", "gpu-1")
	if !slices.ContainsFunc(c.claims(), func(k resourcev1.ResourceClaim) bool { return strings.Contains(k.Status.String(), "FromClaim") }) {
		t.Error("the allocation lacks the claim's device configuration")
	}
	c.bare("prepares", 0, object{"initContainers": []object{{"name": "first", "image": "busybox", "resources": object{"limits": object{"nvidia.com/gpu": "1"}}}}})
	c.awaitBoundTo("prepares", "one")

	c.bare("large", 4, nil)
	c.until("a placeholder pod requests a node", func() bool { return len(c.pods("gpupool")) == 1 })
	c.draNode("two", whole, whole, whole, whole)
	c.awaitBoundTo("large", "two")

	counted := "requests.nvidia.com/gpu"
	if c.Version != controlplane.SourceBuiltVersion { // Kubernetes 1.34 does not count claims under that name
		counted = "gpu.nvidia.com.deviceclass.resource.k8s.io/devices"
	}
	c.create("v1", "ResourceQuota", "research/gpus", object{"spec": object{"hard": object{counted: "7"}}})
	c.awaitText("resourcequotas/gpus", fmt.Sprintf(`"used":{%q:"7"}`, counted))
	c.bare("over", 1, nil)
	c.awaitText("events", "exceeded quota")
	c.finish("research", "large")
	c.awaitText("pods/over", `"phase":"Running"`)
	if x := c.task(pool, "Pod/before"); x.State != "running" || x.Epoch != 1 {
		t.Errorf("the pod from before the change is %s in its attempt %d", x.State, x.Epoch)
	}
}

// exactDevices restarts the server with kubernetes.exact_devices.
func (c *realCluster) exactDevices() { c.restartWith("kubernetes: {exact_devices: true}") }

func (c *realCluster) restartWith(settings string) {
	c.StopWith(syscall.SIGKILL)
	harness.Must(c.T, os.WriteFile(c.Flags[2], []byte("queue: {min_runtime: 0s}\n"+settings), 0o600))
	c.Start()
}

// packSlices merges the slices of single GPUs as far as a slice's limits allow, because Kubernetes 1.34 searches
// slices in no fixed order. That version also wants counters in the slice of the devices that consume them.
func packSlices(specs, counters []object, onDemand bool) (packed []object) {
	size := 4
	if onDemand {
		size = 2
	}
	for chunk := range slices.Chunk(specs, size) {
		var devices []object
		for _, spec := range chunk {
			devices = append(devices, spec["devices"].([]object)...)
		}
		packed = append(packed, object{"devices": devices, "sharedCounters": counters[:len(chunk)]})
		counters = counters[len(chunk):]
	}
	return packed
}

// draNode creates a node as NVIDIA's DRA driver publishes it. Each GPU has a list of MIG instances by placement,
// or nil if they are created on demand.
func (c *realCluster) draNode(name string, gpus ...map[int]string) {
	const version, product = "resource.k8s.io/v1", "NVIDIA H100 80GB HBM3"
	for kind, spec := range map[string]object{"gpu": {"extendedResourceName": "nvidia.com/gpu"}, "mig": {}} {
		spec["selectors"] = []object{{"cel": object{"expression": fmt.Sprintf("device.attributes['gpu.nvidia.com'].type == %q", kind)}}}
		c.Create(c.ctx, object{"apiVersion": version, "kind": "DeviceClass", "metadata": object{"name": kind + ".nvidia.com"}, "spec": spec}) //nolint:errcheck // there with the first node
	}
	text := func(s string) object { return object{"string": s} }
	units := func(start, n int) object {
		out := object{}
		for i := range n {
			out[fmt.Sprint("memory-slice-", start+i)] = object{"value": "1"}
		}
		return out
	}
	var specs, counters []object
	for i, stand := range gpus {
		id, uuid := fmt.Sprint("gpu-", i), text(fmt.Sprintf("GPU-%s-%d", name, i))
		var devices []object
		add := func(name string, about object, mib int64, takes object) {
			about["productName"] = text(product)
			d := object{"name": name, "attributes": about, "capacity": object{"memory": object{"value": fmt.Sprint(mib << 20)}}}
			if devices = append(devices, d); stand == nil {
				d["consumesCounters"] = []object{{"counterSet": id, "counters": takes}}
			} else if about["uuid"] == nil {
				about["uuid"] = text("MIG-" + name)
			}
		}
		if len(stand) == 0 {
			add(id, object{"type": text("gpu"), "uuid": uuid}, 81152, units(0, 8))
		}
		for _, p := range nvidia.ModelNamed(product, 81559).Profiles {
			for _, start := range p.Starts {
				if stand == nil || stand[start] == p.Name {
					device := fmt.Sprintf("%s-mig-%s-%d-%d", id, strings.NewReplacer(".", "", "+", "-").Replace(p.Name), p.ID, start)
					add(device, object{"type": text("mig"), "parentUUID": uuid, "profile": text(p.Name)}, p.MemoryMiB, units(start, p.MemoryUnits))
				}
			}
		}
		specs, counters = append(specs, object{"devices": devices}), append(counters, object{"name": id, "counters": units(0, 8)})
	}
	if c.Version == controlplane.SourceBuiltVersion {
		specs = append(specs, object{"sharedCounters": counters})
	} else {
		specs = packSlices(specs, counters, slices.ContainsFunc(gpus, func(stand map[int]string) bool { return stand == nil }))
	}
	for i, spec := range specs {
		spec["driver"], spec["nodeName"], spec["pool"] = "gpu.nvidia.com", name, object{"name": name, "generation": 1, "resourceSliceCount": len(specs)}
		harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": version, "kind": "ResourceSlice", "metadata": object{"name": fmt.Sprint(name, "-", i)}, "spec": spec}))
	}
	has := object{"cpu": "64", "memory": "512Gi", "pods": "110"}
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Node", "metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name}}, "status": object{"capacity": has, "allocatable": has}}))
}

func podRequesting(name, resource, part string) object {
	spec := template(0, "sleep", "infinity")
	spec["containers"].([]object)[0]["resources"] = object{"limits": object{resource: "1"}} //nolint:forcetypeassert // as made
	return object{"metadata": object{"name": name, "annotations": object{"gpupool.dev/gpus": part}}, "spec": spec}
}

// claimsFor waits until the gate knows the instances, and turns one of them into a claim.
func (c *realCluster) claimsFor(namespace string) {
	c.until("the webhook adds ResourceClaims", func() bool {
		text, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/"+namespace+"/pods?dryRun=All", podRequesting("try", "nvidia.com/gpu", "1/7"))
		return err == nil && strings.Contains(string(text), "held-by-gpupool.1.mig-1g.10gb")
	})
}

// byLimit creates a pod that requests one unit of a resource, optionally with the annotation for a fraction.
func (c *realCluster) byLimit(namespace, name, resource, part string) {
	_, err := c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/"+namespace+"/pods", podRequesting(name, resource, part))
	harness.Must(c.T, err)
}

// byTemplate makes a pod that claims an instance as NVIDIA's guides have it.
func (c *realCluster) byTemplate(namespace, name, profile string) {
	about := object{"name": name, "namespace": namespace}
	spec := instance("main", "device.attributes['gpu.nvidia.com'].profile == '"+profile+"'")
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaimTemplate", "metadata": about, "spec": object{"spec": spec}}))
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": about, "spec": claiming("resourceClaimTemplateName", name)}))
}

// instance returns the claim spec for a MIG instance.
func instance(request, selector string) object {
	exactly := object{"deviceClassName": "mig.nvidia.com", "selectors": []object{{"cel": object{"expression": selector}}}}
	return object{"devices": object{"requests": []object{{"name": request, "exactly": exactly}}}}
}

func (c *realCluster) claims() []resourcev1.ResourceClaim {
	var l resourcev1.ResourceClaimList
	c.list("/apis/resource.k8s.io/v1/resourceclaims", &l)
	return l.Items
}

// awaitDevice waits until a pod with a name prefix runs, and checks its device.
func (c *realCluster) awaitDevice(namespace, pod, device string) {
	c.T.Helper()
	c.until(pod+" runs", func() bool {
		return slices.ContainsFunc(c.pods(namespace), func(p seenPod) bool { return strings.HasPrefix(p.Metadata.Name, pod) && p.Status.Phase == "Running" })
	})
	var got []string
	for _, k := range c.claims() {
		if len(k.Status.ReservedFor) == 1 && strings.HasPrefix(k.Status.ReservedFor[0].Name, pod) {
			for _, d := range k.Status.Allocation.Devices.Results {
				got = append(got, d.Device)
			}
		}
	}
	if c.T.Logf("%s has %v", pod, got); !slices.Equal(got, []string{device}) {
		c.T.Fatalf("wanted %s", device)
	}
}

// countUnavailable counts the GPUs that unmanaged claims make unavailable.
func (c *realCluster) countUnavailable(pool *client.Client) (n int) {
	for g, err := range pool.GPUs(c.ctx, client.GPUQuery{}) {
		harness.Must(c.T, err)
		if strings.Contains(g.Why, "ResourceClaim") {
			n++
		}
	}
	return n
}
