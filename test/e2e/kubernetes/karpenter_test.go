package kubernetes

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// cloud boots a real kubelet for each Node that Karpenter's kwok provider creates, so that workers and engines run. It
// serves the model "big".
type cloud struct {
	*sourceCluster
	machines map[string]*nodetest.Node
}

// newCloud starts without a GPU node, and has Karpenter choose among a T4, an L40S and an H100.
func newCloud(t *testing.T, flags ...string) *cloud {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	c := &cloud{prepareSourceCluster(t, 1, 1, object{"persistentVolumeClaim": object{"claimName": "models"}}), map[string]*nodetest.Node{}}
	c.real.Nodes[0].Rejoin()
	// A kubelet reports this machine's memory, which may be less than a placeholder asks for by default.
	c.editTemplate(`"env":`, `"resources":{"requests":{"memory":"1Gi"}},"env":`)
	source := c.sources["b"]
	clear(c.sources)
	c.deploy(nodetest.Python)
	c.pool, c.sources["big"] = c.connect(), source
	c.startKarpenter("three-types")
	c.MustRun(append([]string{"models", "add", "big", source + "/", "--image", nodetest.Python, "--gpus", "60GiB"}, flags...)...)
	c.MustRun("models", "load", "big", "-d")
	c.awaitNodes("a model of 60 GiB is awake", func(_ []corev1.Node, awake []string) bool { return len(awake) == 1 })
	return c
}

// TestUpstreamKarpenterReplacesNodes moves a model's only replica three times, under streams.
func TestUpstreamKarpenterReplacesNodes(t *testing.T) {
	c := newCloud(t)
	patchPool := func(template string) func() {
		return func() {
			c.kubectl("patch", "nodepool", "gpus", "--type=merge", "-p", `{"spec": {"template": `+template+`}}`)
		}
	}
	c.moves("drift", "image=new", patchPool(`{"metadata": {"labels": {"image": "new"}}}`))
	c.moves("consolidation", "karpenter.sh/capacity-type=spot", patchPool(`{"spec": {"requirements": []}}`))
	const onDemand = "karpenter.sh/capacity-type=on-demand"
	c.moves("a node selector", onDemand, func() { c.MustRun("models", "set", "big", "--node-selector", onDemand) })
}

// TestUpstreamKarpenterFollowsLoad: a peak brings nodes, which go again while a light load continues.
func TestUpstreamKarpenterFollowsLoad(t *testing.T) {
	c := newCloud(t, "--copies", "3", "--parallel", "4")
	var clients sync.WaitGroup
	peak, endPeak := context.WithCancel(c.ctx)
	defer clients.Wait()
	defer endPeak()
	for range 16 {
		clients.Go(func() {
			for ; peak.Err() == nil; time.Sleep(100 * time.Millisecond) {
				_, _ = c.stream("http://"+c.Addr, "big") // Some may be shed until the nodes have come.
			}
		})
	}
	c.awaitNodes("the peak", func(_ []corev1.Node, awake []string) bool { return len(awake) == 3 })
	endPeak()
	clients.Wait()
	c.underStreams("after the peak", func() {
		c.awaitNodes("after the peak", func(nodes []corev1.Node, _ []string) bool {
			return len(nodes) == 1 && nodes[0].DeletionTimestamp == nil
		})
	})
	c.MustRun("models", "unload", "big")
	c.awaitNodes("unloaded", func(nodes []corev1.Node, _ []string) bool { return len(nodes) == 0 })
}

// moves makes a change, and waits until only a node with a label is left. The model must be awake throughout.
func (c *cloud) moves(what, label string, change func()) {
	key, value, _ := strings.Cut(label, "=")
	c.underStreams(what, func() {
		change()
		c.awaitNodes(what, func(nodes []corev1.Node, awake []string) bool {
			if len(awake) == 0 {
				c.T.Fatalf("%s: the engine has ended before its successor was ready:\n%s", what, c.MustRun("models", "show", "big"))
			}
			return len(nodes) == 1 && nodes[0].Labels[key] == value && slices.Equal(awake, []string{nodes[0].Name})
		})
	})
}

// awaitNodes runs the machines until something holds of Karpenter's nodes, and of those on which the model is awake.
func (c *cloud) awaitNodes(what string, holds func(nodes []corev1.Node, awake []string) bool) {
	began, before := time.Now(), len(c.machines)
	var nodes []corev1.Node
	c.until(what, func() bool {
		nodes = c.syncMachines()
		m, err := c.pool.Model(c.ctx, "big")
		harness.Must(c.T, err)
		var awake []string
		for _, x := range slices.DeleteFunc(m.Copies, func(x apitype.ModelCopy) bool { return x.State != "awake" }) {
			awake = append(awake, x.Host)
		}
		return holds(nodes, awake)
	})
	c.T.Logf("%s: %d H100 nodes after %s, %d bought", what, len(nodes), time.Since(began).Round(time.Second), len(c.machines)-before)
}

func (c *cloud) syncMachines() []corev1.Node {
	nodes := listItems[corev1.Node](c.realCluster, "/api/v1/nodes?labelSelector=karpenter.sh/nodepool")
	for _, n := range nodes {
		if kind := n.Labels[corev1.LabelInstanceTypeStable]; kind != "h100" {
			c.T.Fatalf("Karpenter has bought a %s, which cannot hold the model", kind)
		}
		if c.machines[n.Name] == nil {
			c.machines[n.Name] = c.real.AddNode(n.Name)
		}
	}
	for name, machine := range c.machines {
		if !slices.ContainsFunc(nodes, func(n corev1.Node) bool { return n.Name == name }) {
			machine.PowerOff()
		}
	}
	return nodes
}
