package pods

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/serverproc"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
)

// cluster is a real control plane with gpupool's manifests installed. The server runs only while it is measured.
type cluster struct {
	*controlplane.Plane
	opts           Options
	dir            string
	kubeconfig     string // for gpupool's service account
	server         serverproc.Server
	gpupoolAPI     *client.Client
	peakMiB        float64 // peak resident memory of the stopped servers
	kueueInstalled bool
}

type object = map[string]any

// createConcurrency limits concurrent calls to the API server.
const createConcurrency = 32

// newCluster starts a control plane with simulated nodes of 8 GPUs each, and a namespace for each variant. A variant is
// one of the compared setups, such as "plain", "gpupool" or "kueue". If dra is set, the nodes publish their GPUs as
// ResourceSlices, and otherwise as a device plugin would.
func newCluster(ctx context.Context, o Options, dra bool) (ready *cluster, err error) {
	c := &cluster{opts: o}
	if c.dir, err = os.MkdirTemp("", "gpupool-kubernetes-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.close()
		}
	}()

	// Prefer the Kubernetes version that is built from source. If it is not installed, use the newest packaged one,
	// which is older and has no admission policies.
	version := controlplane.SourceBuiltVersion
	if _, err := controlplane.Binaries(version); err != nil {
		version = controlplane.NewestPackagedVersion
	}
	if c.Plane, err = controlplane.StartWith(ctx, c.dir, controlplane.Options{Version: version}); err != nil {
		return nil, err
	}
	if err := c.install(ctx); err != nil {
		return nil, err
	}
	if c.kubeconfig, err = c.ServiceAccountKubeconfig(ctx, "gpupool", "gpupool"); err != nil {
		return nil, err
	}

	// "crowd" holds the queued backlog, "full" the pods that fill the cluster, and "first" the Jobs that are submitted
	// to the full cluster. Each variant runs in "by-VARIANT".
	namespaces := map[string]string{"crowd": "true", "full": "true", "first": "true"} // values of the managed label
	for _, variant := range c.variants(dra) {
		namespaces["by-"+variant] = fmt.Sprint(strings.HasPrefix(variant, "gpupool"))
	}
	var objects []object
	for name, managed := range namespaces {
		objects = append(objects, object{
			"apiVersion": "v1",
			"kind":       "Namespace",
			"metadata":   object{"name": name, "labels": object{"gpupool.dev/managed": managed}},
		})
	}

	capacity := object{"nvidia.com/gpu": "8", "cpu": "64", "memory": "512Gi", "pods": "110"}
	if dra {
		delete(capacity, "nvidia.com/gpu")
		objects = append(objects, object{
			"apiVersion": "resource.k8s.io/v1",
			"kind":       "DeviceClass",
			"metadata":   object{"name": "gpu.nvidia.com"},
			"spec": object{
				"extendedResourceName": "nvidia.com/gpu",
				"selectors":            []object{{"cel": object{"expression": "device.driver == 'gpu.nvidia.com'"}}},
			},
		})
	}
	for _, x := range objects {
		if err := c.Create(ctx, x); err != nil {
			return nil, err
		}
	}

	if err := inParallel(o.Nodes, func(i int) error {
		name := fmt.Sprintf("node-%04d", i)
		if dra {
			if err := c.PublishResourceSlice(ctx, name, 8); err != nil {
				return err
			}
		}
		return c.Create(ctx, object{
			"apiVersion": "v1",
			"kind":       "Node",
			"status":     object{"capacity": capacity, "allocatable": capacity},
			"metadata": object{
				"name": name, "labels": object{"nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559"},
			},
		})
	}); err != nil {
		return nil, err
	}

	// Wait until every node is schedulable.
	err = c.waitFor(ctx, "/api/v1/nodes", o.Nodes, func(x *watchedObject) bool {
		return len(x.Spec.Taints) == 0 && strings.Contains(string(x.Status.Conditions), `"type":"Ready"`)
	})
	return c, err
}

// hasPolicies reports whether the cluster has MutatingAdmissionPolicies.
func (c *cluster) hasPolicies() bool { return c.Version == controlplane.SourceBuiltVersion }

func (c *cluster) noteOnAdmission() string {
	if !c.hasPolicies() {
		return "Kubernetes " + c.Version + ", where the webhook gates pods; scripts/controlplane.sh source builds one with admission policies"
	}
	return "gpupool: the admission policy gates pods; " + variantWebhook + ": the webhook does, as before Kubernetes 1.36"
}

// install applies the webhook and the policies. One namespace is exempt from the policies, so that
// both are measured on the same cluster.
func (c *cluster) install(ctx context.Context) error {
	if !c.hasPolicies() {
		return c.Apply(ctx, c.opts.Manifests, "rights.yaml", "gate.yaml")
	}
	if err := c.Apply(ctx, c.opts.Manifests, "rights.yaml", "gate.yaml", "policy.yaml"); err != nil {
		return err
	}
	exempt := object{"matchExpressions": []object{{
		"key":      "kubernetes.io/metadata.name",
		"operator": "NotIn",
		"values":   []string{"by-" + variantWebhook},
	}}}
	for _, name := range []string{"gpupool", "gpupool-slices", "gpupool-jobs"} {
		path := "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings/" + name
		if _, err := c.Call(ctx, http.MethodPatch, path, object{"spec": object{"matchResources": object{"namespaceSelector": exempt}}}); err != nil {
			return err
		}
	}
	return nil
}

// inParallel calls f for each i below n, with bounded concurrency.
func inParallel(n int, f func(i int) error) error {
	var g errgroup.Group
	g.SetLimit(createConcurrency)
	for i := range n {
		g.Go(func() error { return f(i) })
	}
	return g.Wait()
}

// watchedObject holds the fields that the benchmark reads from nodes, pods and events.
type watchedObject struct {
	Metadata struct{ UID string }
	Spec     struct {
		NodeName string
		Taints   []any
	}
	Status struct {
		Conditions json.RawMessage
		Phase      string
	}
	Message string
}

// waitFor watches path until n distinct objects have matched.
func (c *cluster) waitFor(ctx context.Context, path string, n int, match func(*watchedObject) bool) error {
	done := map[string]bool{}
	return c.Watch(ctx, path, func(text json.RawMessage) (bool, error) {
		var x watchedObject
		if err := json.Unmarshal(text, &x); err != nil {
			return false, err
		}
		if match(&x) {
			done[x.Metadata.UID] = true
		}
		return len(done) >= n, nil
	})
}

// waitBound waits until the given number of pods is bound. It watches only bound pods, so that its own load on the
// API server does not depend on how often a pod is updated before binding.
func (c *cluster) waitBound(ctx context.Context, namespace string, pods int) error {
	path := "/api/v1/namespaces/" + namespace + "/pods?fieldSelector=" + url.QueryEscape("spec.nodeName!=")
	return c.waitFor(ctx, path, pods, func(x *watchedObject) bool { return x.Spec.NodeName != "" })
}

func podSpec(gpus int) object {
	return object{
		"terminationGracePeriodSeconds": 0,
		"containers": []object{{
			"name":      "main",
			"image":     "busybox",
			"command":   []string{"train"},
			"resources": object{"limits": object{"nvidia.com/gpu": fmt.Sprint(gpus)}},
		}},
	}
}

func (c *cluster) makePods(ctx context.Context, namespace string, n, gpus int) error {
	return inParallel(n, func(int) error {
		// Names are never reused, because kwok may apply a deleted pod's final status to a new pod of the same name.
		return c.Create(ctx, object{"apiVersion": "v1", "kind": "Pod", "spec": podSpec(gpus), "metadata": object{
			"namespace": namespace, "generateName": "pod-", "labels": kueueLabels(),
		}})
	})
}

const podsPerJob = 10

// makeJobs creates Jobs that together run n pods at once. Each Job has more completions than its parallelism, so its
// pods are queued individually, like bare pods, and not as a gang.
func (c *cluster) makeJobs(ctx context.Context, namespace string, n, gpus int) error {
	spec := podSpec(gpus)
	spec["restartPolicy"] = "Never"
	return inParallel((n+podsPerJob-1)/podsPerJob, func(i int) error {
		metadata := object{"namespace": namespace, "generateName": "job-", "labels": object{}}
		if strings.HasPrefix(namespace, "by-kueue") {
			metadata["labels"] = kueueLabels()
		}
		return c.Create(ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": object{
			"suspend":     namespace == "by-kueue"+jobsSuffix, // as Kueue's webhook would set it
			"parallelism": min(podsPerJob, n-i*podsPerJob), "completions": 2 * podsPerJob, "template": object{"spec": spec},
		}})
	})
}

// clear deletes all Jobs and pods of a namespace, and waits until they are gone.
func (c *cluster) clear(ctx context.Context, namespace string) error {
	if _, err := c.Call(ctx, http.MethodDelete, "/apis/batch/v1/namespaces/"+namespace+"/jobs?propagationPolicy=Background", nil); err != nil {
		return err
	}
	path := "/api/v1/namespaces/" + namespace + "/pods"
	if _, err := c.Call(ctx, http.MethodDelete, path+"?gracePeriodSeconds=0", nil); err != nil {
		return err
	}
	for {
		text, err := c.Call(ctx, http.MethodGet, path+"?limit=1", nil)
		var l struct{ Items []any }
		if err == nil {
			err = json.Unmarshal(text, &l)
		}
		if err != nil || len(l.Items) == 0 {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// startServer starts gpupool and waits until it knows the nodes. exact sets kubernetes.exact_devices.
func (c *cluster) startServer(ctx context.Context, exact bool) (err error) {
	config := filepath.Join(c.dir, "gpupool.yaml")
	text := fmt.Appendf(nil, "queue: {min_runtime: 0s}\nkubernetes: {exact_devices: %t}\n", exact)
	if err := os.WriteFile(config, text, 0o600); err != nil {
		return err
	}
	c.server = serverproc.Server{Program: c.opts.Program, Dir: c.dir, Env: []string{"KUBECONFIG=" + c.kubeconfig}}
	c.gpupoolAPI, err = c.server.StartGpupool(ctx, "--kubernetes", "--config", config)
	return err
}

// stopServer records the server's peak memory and terminates it.
func (c *cluster) stopServer() {
	c.peakMiB = max(c.peakMiB, stats.PeakResidentMiB(c.server.Process.Pid))
	c.server.Stop()
}

// createBacklog creates pods that stay queued, because the first uses up their tenant's quota limit.
func (c *cluster) createBacklog(ctx context.Context) error {
	if c.opts.Waiting == 0 {
		return nil
	}
	if err := c.startServer(ctx, false); err != nil {
		return err
	}
	defer c.stopServer()
	if _, err := c.gpupoolAPI.PutTenant(ctx, "crowd", apitype.TenantSpec{LimitGPUs: 1}); err != nil {
		return err
	}
	if err := c.makePods(ctx, "crowd", c.opts.Waiting, 1); err != nil {
		return err
	}
	return c.waitBound(ctx, "crowd", 1)
}

// measureFullCluster fills the cluster. It returns the seconds until an 8-GPU Job reclaims its guaranteed quota,
// and until an 80-GPU gang gets an event that explains its wait.
func (c *cluster) measureFullCluster(ctx context.Context) (reclaim, cannotFit float64, err error) {
	if err := c.startServer(ctx, false); err != nil {
		return 0, 0, err
	}
	defer c.stopServer()
	nodes := c.opts.Nodes - min(1, c.opts.Waiting) // One backlog pod occupies a node.
	if err := c.Create(ctx, object{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": object{"name": "full", "namespace": "full"}, "spec": object{
		"replicas": nodes, "selector": object{"matchLabels": object{"app": "full"}}, "template": object{"metadata": object{"labels": object{"app": "full"}}, "spec": podSpec(8)},
	}}); err != nil {
		return 0, 0, err
	}
	if err := c.waitFor(ctx, "/api/v1/namespaces/full/pods", nodes, func(x *watchedObject) bool { return x.Status.Phase == "Running" }); err != nil {
		return 0, 0, err
	}

	job := func(name string, pods int) error {
		spec := podSpec(8)
		spec["restartPolicy"] = "Never"
		return c.Create(ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": "first"},
			"spec": object{"parallelism": pods, "completions": pods, "template": object{"spec": spec}}})
	}
	began := time.Now()
	// The tenant has no guaranteed quota yet, so its gang has to wait.
	if err := job("gang", 10); err != nil {
		return 0, 0, err
	}
	if err := c.waitFor(ctx, "/api/v1/namespaces/first/events", 1, func(x *watchedObject) bool { return strings.Contains(x.Message, "needs 10 members") }); err != nil {
		return 0, 0, err
	}
	cannotFit = time.Since(began).Seconds()
	if _, err := c.Call(ctx, http.MethodDelete, "/apis/batch/v1/namespaces/first/jobs/gang?propagationPolicy=Background", nil); err != nil {
		return 0, 0, err
	}

	// With a guaranteed quota, the tenant's next Job preempts one of the pods that fill the cluster.
	if _, err := c.gpupoolAPI.PutTenant(ctx, "first", apitype.TenantSpec{Guarantee: 8}); err != nil {
		return 0, 0, err
	}
	began = time.Now()
	if err := job("urgent", 1); err != nil {
		return 0, 0, err
	}
	err = c.waitBound(ctx, "first", 1)
	return time.Since(began).Seconds(), cannotFit, err
}

func (c *cluster) close() {
	if c.Plane != nil {
		c.Stop()
	}
	os.RemoveAll(c.dir) //nolint:errcheck // best-effort cleanup
}
