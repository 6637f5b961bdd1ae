package kubernetes

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/sitetest"
)

// plane starts a control plane of its own for a test.
func plane(t *testing.T) *controlplane.Plane {
	t.Helper()
	hosttest.Long(t)
	p, err := controlplane.StartWith(t.Context(), t.TempDir(), controlplane.Options{})
	if errors.Is(err, controlplane.ErrNotBuilt) {
		hosttest.SkipOptional(t, "a Kubernetes control plane, which make test-kubernetes builds")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Stop)
	return p
}

// open connects to a cluster as a server would.
func open(t *testing.T, p *controlplane.Plane) *Cluster {
	t.Helper()
	c, err := Open(t.Context(), Options{Kubeconfig: p.Kubeconfig, Namespace: "default", Installation: "t", Image: "busybox"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() }) //nolint:errcheck // never fails
	if err := c.StartInformers(t.Context()); err != nil {
		t.Fatal(err)
	}
	return c
}

// addNodes adds nodes with GPUs, and waits until they are ready.
func addNodes(t *testing.T, c *Cluster, gpus string, names ...string) {
	t.Helper()
	has := corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse(gpus), "cpu": resource.MustParse("64"), "memory": resource.MustParse("512Gi"), "pods": resource.MustParse("110")}
	for _, name := range names {
		n := corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{podinfo.LabelProduct: "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559"}},
			Status: corev1.NodeStatus{Capacity: has, Allocatable: has}}
		kubetest.Must(t, c.api.Post().Resource("nodes").Body(&n).Do(t.Context()).Error())
	}
	until(t, "the nodes are ready", func() bool {
		inv, err := c.Observe(t.Context())
		return err == nil && len(inv.Hosts) >= len(names)
	})
}

// until polls a condition, and fails the test after two minutes.
func until(t *testing.T, what string, is func() bool) {
	t.Helper()
	for end := time.Now().Add(2 * time.Minute); !is(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting until " + what)
		}
	}
}

// failingCluster is a cluster whose Stop fails while broken is set.
type failingCluster struct {
	*Cluster
	broken atomic.Bool
}

func (f *failingCluster) Stop(ctx context.Context, id runner.ID, grace time.Duration, signal string) error {
	if f.broken.Load() {
		return errors.New("told to fail")
	}
	return f.Cluster.Stop(ctx, id, grace, signal)
}

// TestConforms: a cluster is a site like any other.
func TestConforms(t *testing.T) {
	p := plane(t)
	first := open(t, p)
	addNodes(t, first, "1", "one", "two")
	sitetest.Run(t, func(t *testing.T, f func(*testing.T)) { f(t) }, func(t *testing.T) sitetest.Fixture {
		kubetest.Must(t, first.api.Delete().Namespace("default").Resource("pods").Param("gracePeriodSeconds", "0").Do(t.Context()).Error())
		// Kubernetes taints a node that an earlier rule muted, and removes the taint only seconds after it is back.
		until(t, "no node has a taint", func() bool {
			var nodes corev1.NodeList
			kubetest.Must(t, first.api.Get().Resource("nodes").Do(t.Context()).Into(&nodes))
			return !slices.ContainsFunc(nodes.Items, func(n corev1.Node) bool { return len(n.Spec.Taints) > 0 })
		})
		c := open(t, p)
		until(t, "all pods are gone", func() bool { return len(c.pods.List()) == 0 })
		f := &failingCluster{Cluster: c}
		return sitetest.Fixture{
			Site: local.New(c, f, local.Options{PollInterval: 20 * time.Millisecond}), WholeGPUsOnly: true, RunCommand: []string{"sleep", "1000"}, FailCommand: []string{"exit", "3"}, SetRunnerBroken: f.broken.Store,
			SetUnreachable: func(host string, on bool) { mute(t, c, host, on) },
			LoseProgram: func(o work.Owner) {
				id := local.IDOf(work.Command{Owner: o})
				kubetest.Must(t, c.api.DeletePod(t.Context(), c.podFor(runner.Spec{ID: id}), 0))
				until(t, "its pod is gone", func() bool { st, err := c.Status(id); return err == nil && st.State == runner.Exited })
				c.pods.Drop(id) // as after a restart
			},
		}
	})
}

// mute makes a node unreachable, or ready again.
func mute(t *testing.T, c *Cluster, node string, on bool) {
	t.Helper()
	status, muted := "True", "null"
	if on {
		status, muted = "Unknown", `"yes"`
	}
	kubetest.Must(t, c.api.Patch(types.StrategicMergePatchType).Resource("nodes").Name(node).Body([]byte(`{"metadata":{"annotations":{"muted":`+muted+`}}}`)).Do(t.Context()).Error())
	kubetest.Must(t, c.api.Patch(types.StrategicMergePatchType).Resource("nodes").Name(node).SubResource("status").
		Body([]byte(`{"status":{"conditions":[{"type":"Ready","status":"`+status+`"}]}}`)).Do(t.Context()).Error())
	until(t, "it is seen", func() bool {
		inv, err := c.Observe(t.Context())
		return err == nil && (len(inv.Unreachable) > 0) == on
	})
}
