package kubernetes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// triggersScaleUp has cluster-autoscaler's rules, which are in its FAQ and in FilterOutExpendableAndSplit (core/utils):
// the pod is marked unschedulable, has no nominated node, and is not below --expendable-pods-priority-cutoff.
func triggersScaleUp(p corev1.Pod) bool {
	return p.Spec.NodeName == "" && p.Status.NominatedNodeName == "" && *p.Spec.Priority >= -10 &&
		slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse && c.Reason == corev1.PodReasonUnschedulable
		})
}

func listItems[T any](c *realCluster, path string) []T {
	text, err := c.Call(c.ctx, http.MethodGet, path, nil)
	harness.Must(c.T, err)
	var list struct{ Items []T }
	harness.Must(c.T, json.Unmarshal(text, &list))
	return list.Items
}

// declaredGang creates a Job whose pods have eight GPUs each, and must start together.
func (c *realCluster) declaredGang(name string, pods int) {
	spec := template(8, "sleep", "infinity")
	spec["restartPolicy"] = "Never"
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": "research"}, "spec": object{
		"parallelism": pods, "completions": pods,
		"template": object{"metadata": object{"annotations": object{"gpupool.dev/gang": fmt.Sprint(pods)}}, "spec": spec},
	}}))
}

// TestKubernetesGrows plays cluster-autoscaler from zero nodes, with no setting and under restricted Pod Security. It
// is asked for no more than the tenant may use, and no placeholder stays to keep a node.
func TestKubernetesGrows(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	_, err := c.Ready(c.ctx).PutTenant(c.ctx, "research", apitype.TenantSpec{LimitGPUs: 16})
	harness.Must(t, err)
	_, err = c.Call(c.ctx, http.MethodPatch, "/api/v1/namespaces/gpupool", object{"metadata": object{"labels": object{"pod-security.kubernetes.io/enforce": "restricted"}}})
	harness.Must(t, err)
	c.manageNamespace("research")
	c.declaredGang("first", 2)
	c.declaredGang("second", 2)
	for _, node := range []string{"one", "two"} {
		c.until("one gang has placeholder pods", func() bool {
			all := listItems[corev1.Pod](c, "/api/v1/namespaces/gpupool/pods")
			if len(all) > 2 {
				t.Fatalf("got %d placeholder pods, but the quota limit allows two", len(all))
			}
			return len(all) == 2 && triggersScaleUp(all[0]) && triggersScaleUp(all[1])
		})
		c.migNode(node, "NVIDIA-H100-80GB-HBM3", 8, object{"nvidia.com/gpu": "8"})
	}
	c.until("it runs", func() bool { run, _ := c.countPods("research"); return run == 2 })
	c.until("the placeholder pods are deleted", func() bool { return len(c.pods("gpupool")) == 0 })
}

// TestUpstreamKarpenter runs Karpenter with its kwok provider. It adds a node for a Job, then those that a gang
// lacks, and removes them all afterwards.
func TestUpstreamKarpenter(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	c := newCluster(t, 0)
	c.Ready(c.ctx)
	c.manageNamespace("research")
	c.startKarpenter(".")
	expect := func(what string, pods, nodes int) {
		c.until(what, func() bool {
			run, _ := c.countPods("research")
			has := len(listItems[object](c, "/api/v1/nodes"))
			if nodes > 0 && has > nodes {
				t.Fatalf("%s: Karpenter has added %d nodes, and %d are needed", what, has, nodes)
			}
			return run == pods && has == nodes
		})
		t.Logf("%s: %d pods on %d nodes", what, pods, nodes)
	}
	c.job("research", "single", 1, 8, "sleep", "infinity")
	expect("a Job runs", 1, 1)
	c.declaredGang("gang", 3)
	expect("a gang runs beside it", 4, 4)
	_, err := c.Call(c.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs?propagationPolicy=Background", nil)
	harness.Must(t, err)
	expect("both are deleted", 0, 0)
}

// TestUpstreamKarpenterForModels: a model that is only defined brings no node. One that is loaded does, keeps it through
// consolidation, and lets it go when it is unloaded.
func TestUpstreamKarpenterForModels(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	c := newCluster(t, 0)
	c.Ready(c.ctx)
	c.startKarpenter(".")
	expect := func(what string, n int) {
		holds := func() bool {
			run, _ := c.countPods("gpupool")
			return run == n && len(listItems[object](c, "/api/v1/nodes")) == n
		}
		c.until(what, holds)
		for range 30 { // Karpenter consolidates after 10 s, and checks its decision for 15 s.
			if time.Sleep(time.Second); !holds() {
				t.Fatalf("%s: that did not last, the pods are %+v", what, c.pods("gpupool"))
			}
		}
		t.Logf("%s: %d workers on %[2]d nodes", what, n)
	}
	c.MustRun("models", "add", "chat", "--image", "engine:1", "--", "vllm", "serve", "org/chat", "--port", "$PORT")
	expect("the model is defined", 0)
	c.MustRun("models", "load", "chat", "-d")
	expect("it is loaded", 1)
	c.MustRun("models", "unload", "chat")
	expect("it is unloaded", 0)
}

// startKarpenter takes the instance types and the NodePool from a directory of its test data.
func (c *realCluster) startKarpenter(dir string) {
	data := "../../../testdata/kubernetes/karpenter/" + dir
	built, err := controlplane.SourceBuildDir()
	harness.Must(c.T, err)
	harness.Must(c.T, c.Apply(c.ctx, os.DirFS(built), "karpenter.yaml"))
	c.until("its kinds are served", func() bool {
		_, err := c.Call(c.ctx, http.MethodGet, "/apis/karpenter.kwok.sh/v1alpha1/kwoknodeclasses", nil)
		return err == nil
	})
	harness.Must(c.T, c.Apply(c.ctx, os.DirFS(data), "nodepool.yaml"))
	cmd, log, errs := harness.Capture(exec.CommandContext(c.ctx, filepath.Join(built, "karpenter"), "--disable-leader-election",
		"--metrics-port=0", "--health-probe-port=0", "--instance-types-file-path="+data+"/instances.json"))
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig)
	harness.Must(c.T, cmd.Start())
	c.T.Cleanup(func() {
		if err := cmd.Wait(); c.T.Failed() { // The end of the test's context has killed it.
			c.T.Logf("Karpenter (%v) said:\n%s%s", err, log.String(), errs.String())
		}
	})
}
