package kubernetes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// The differential test runs one workload of each kind in each of two namespaces. Every pod has one GPU.
const (
	unmanagedNamespace = "default"
	managedNamespace   = "research"
	differentialPods   = 12 // a gang has two
	differentialGPUs   = 16 // on each node, so that either can take all pods
)

const nodeDies = "node dies"

var workloadKinds = []string{"job", "gang", "deployment", "statefulset", "pod"}

// workloadScript records its GPU, works until the test creates the file "finish", and crashes when its GPU breaks.
// Arguments: the directory, the workload's name and what to do at the end.
const workloadScript = `cd "$0"; trap 'exit 143' TERM
touch "started/$NVIDIA_VISIBLE_DEVICES"
while :; do
  test -e finish && finish=yes
  test -e "broken/$NVIDIA_VISIBLE_DEVICES" && exit 1
  test "$finish" && break
  sleep 1 & wait
done
touch "finished/$1"; $2 & wait`

// nodeFault is a fault of the node on which all workloads run.
type nodeFault struct {
	name     string
	survives []string // the kinds that Kubernetes alone brings to their end
	inject   func(r *faultRun)
	repair   func(r *faultRun) // called after the comparison
}

func nodeFaults() []nodeFault {
	controlled := []string{"job", "gang", "deployment", "statefulset"}
	return []nodeFault{
		{"plugin restart", workloadKinds, func(r *faultRun) {
			r.node.StopPlugin()
			r.node.WaitAllocatable(0)
			r.node.StartPlugin()
		}, nil},
		{"kubelet restart", workloadKinds, func(r *faultRun) {
			r.node.StopKubelet()
			r.node.StopPlugin() // without it the new kubelet reports no GPUs, which shows that it is up
			r.node.StartKubelet()
			r.node.WaitAllocatable(0)
			r.node.StartPlugin()
		}, nil},
		{"drain", controlled, func(r *faultRun) { r.node.Drain() }, func(r *faultRun) { r.node.Uncordon() }},
		// Kubernetes restarts the containers of Deployments and StatefulSets on the same broken GPU.
		{"device unhealthy", []string{"job", "gang"}, (*faultRun).breakUsedGPUs, func(r *faultRun) {
			for _, id := range r.node.Devices() {
				r.node.SetHealthy(id, true)
			}
			r.node.WaitAllocatable(differentialGPUs)
		}},
		{"reboot", controlled, func(r *faultRun) { r.node.Reboot() }, nil},
		// A StatefulSet waits until the kubelet confirms that its pod is gone.
		{nodeDies, []string{"job", "gang", "deployment"}, func(r *faultRun) { r.node.PowerOff() }, func(r *faultRun) { r.node.PowerOn() }},
	}
}

// TestKubernetesDifferential runs the same workloads through the same faults in a managed and an unmanaged namespace.
// Whatever finishes without gpupool must finish with it, and afterwards no task may be left.
func TestKubernetesDifferential(t *testing.T) {
	t.Parallel()
	for _, version := range []string{controlplane.OldestSupportedVersion, controlplane.DefaultVersion()} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			c := newNodeCluster(t, nodetest.Options{Version: version, GPUs: differentialGPUs})
			pool := c.install("{}")
			c.awaitGPUs(pool, 2*differentialGPUs)
			c.manageNamespace(managedNamespace)
			for _, fault := range nodeFaults() {
				if !t.Run(fault.name, func(t *testing.T) { newFaultRun(c.in(t), fault).compare(pool) }) {
					return // the cluster is in an unknown state
				}
			}
		})
	}
}

// faultRun is one fault with its workloads.
type faultRun struct {
	*nodeCluster
	fault nodeFault
	node  *nodetest.Node
	dir   string // shared with the containers
}

func newFaultRun(c *nodeCluster, fault nodeFault) *faultRun {
	r := &faultRun{c, fault, c.real.Nodes[1], filepath.Join(c.real.Scratch, fault.name)}
	for _, dir := range []string{"started", "broken", "finished"} {
		harness.Must(c.T, os.MkdirAll(filepath.Join(r.dir, dir), 0o755))
	}
	return r
}

func (r *faultRun) compare(pool *client.Client) {
	defer func() {
		if r.T.Failed() {
			r.T.Log(r.real.Describe())
		}
	}()
	r.startWorkloads(pool)
	r.fault.inject(r)
	harness.Must(r.T, os.WriteFile(filepath.Join(r.dir, "finish"), nil, 0o644))
	for _, kind := range r.fault.survives {
		r.until(fmt.Sprintf("the %s has finished without gpupool", kind), func() bool { return r.finished(unmanagedNamespace, kind) })
	}
	for _, kind := range workloadKinds {
		if r.finished(unmanagedNamespace, kind) {
			r.until(fmt.Sprintf("the %s has finished with gpupool, as it has without", kind), func() bool { return r.finished(managedNamespace, kind) })
		}
	}
	r.T.Logf("finished without gpupool: %v; with gpupool: %v", r.allFinished(unmanagedNamespace), r.allFinished(managedNamespace))

	for _, namespace := range []string{unmanagedNamespace, managedNamespace} {
		r.kubectl("-n", namespace, "delete", "jobs,deployments,statefulsets,pods", "--all", "--wait=false")
	}
	if r.fault.repair != nil {
		r.fault.repair(r)
	}
	r.until("no pod and no task is left", func() bool {
		active, err := client.All(pool.Tasks(r.ctx, client.TaskQuery{States: []string{"active"}}))
		harness.Must(r.T, err)
		return len(active)+len(r.pods(unmanagedNamespace))+len(r.pods(managedNamespace)) == 0
	})
}

// startWorkloads starts all workloads on the node that will fail, and leaves the server's node empty.
func (r *faultRun) startWorkloads(pool *client.Client) {
	spare := r.real.Nodes[0]
	spare.Cordon()
	r.until("gpupool has seen the cordon", func() bool {
		gpus, err := client.All(pool.GPUs(r.ctx, client.GPUQuery{}))
		harness.Must(r.T, err)
		return !slices.ContainsFunc(gpus, func(g apitype.GPU) bool { return g.Host == spare.Name && g.Health == "ok" })
	})
	for _, namespace := range []string{unmanagedNamespace, managedNamespace} {
		for _, kind := range workloadKinds {
			harness.Must(r.T, r.Create(r.ctx, r.workload(namespace, kind)))
		}
	}
	r.until("all workloads run", func() bool {
		unmanaged, _ := r.countPods(unmanagedNamespace)
		managed, _ := r.countPods(managedNamespace)
		return unmanaged+managed == differentialPods && len(r.usedGPUs()) >= differentialPods
	})
	spare.Uncordon()
}

func (r *faultRun) workload(namespace, kind string) object {
	labels := object{"app": kind}
	metadata := object{"name": kind, "namespace": namespace}
	pod := func(restartPolicy, atEnd string) object {
		spec := template(1, "sh", "-c", workloadScript, r.dir, namespace+"-"+kind, atEnd)
		spec["restartPolicy"] = restartPolicy
		return spec
	}
	switch kind {
	case "pod":
		return object{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod("Never", "true")}
	case "job", "gang":
		size := map[string]int{"job": 1, "gang": 2}[kind]
		return object{"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": object{
			"parallelism": size, "completions": size, "template": object{"spec": pod("Never", "true")},
		}}
	}
	return object{"apiVersion": "apps/v1", "kind": map[string]string{"deployment": "Deployment", "statefulset": "StatefulSet"}[kind], "metadata": metadata, "spec": object{
		"selector": object{"matchLabels": labels}, "template": object{"metadata": object{"labels": labels}, "spec": pod("Always", "sleep 9999")},
	}}
}

// finished reports whether a Job or pod has succeeded, or whether a replica has worked after the fault.
func (r *faultRun) finished(namespace, kind string) bool {
	if _, err := os.Stat(filepath.Join(r.dir, "finished", namespace+"-"+kind)); err != nil {
		return false
	}
	switch kind {
	case "job", "gang":
		// Kubernetes withholds the condition Complete for as long as a pod is terminating on a dead node.
		return r.jobHas(namespace, kind, "Complete") || r.fault.name == nodeDies && r.jobHas(namespace, kind, "SuccessCriteriaMet")
	case "pod":
		var pod seenPod
		text, err := r.Call(r.ctx, http.MethodGet, "/api/v1/namespaces/"+namespace+"/pods/pod", nil)
		return err == nil && json.Unmarshal(text, &pod) == nil && pod.Status.Phase == "Succeeded"
	}
	return true
}

func (r *faultRun) allFinished(namespace string) []string {
	return slices.DeleteFunc(slices.Clone(workloadKinds), func(kind string) bool { return !r.finished(namespace, kind) })
}

func (r *faultRun) usedGPUs() []os.DirEntry {
	entries, err := os.ReadDir(filepath.Join(r.dir, "started"))
	harness.Must(r.T, err)
	return entries
}

// breakUsedGPUs reports the GPU of every pod as unhealthy, and then lets the programs on them crash.
func (r *faultRun) breakUsedGPUs() {
	used := r.usedGPUs()
	for _, gpu := range used {
		r.node.SetHealthy(gpu.Name(), false)
	}
	r.node.WaitAllocatable(differentialGPUs - len(used))
	for _, gpu := range used {
		harness.Must(r.T, os.WriteFile(filepath.Join(r.dir, "broken", gpu.Name()), nil, 0o644))
	}
}
