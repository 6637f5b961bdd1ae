package kubernetes

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesDeadNode cuts off and kills the node of one of two copies, under load. The node has a free GPU, which
// looks usable until Kubernetes notices.
func TestKubernetesDeadNode(t *testing.T) {
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{Nodes: 3, GPUs: 2})
	pool := c.install("{}")
	c.awaitGPUs(pool, 6)
	script := filepath.Join(c.real.Scratch, "engine.py")
	harness.Must(t, os.WriteFile(script, []byte(counts), 0o644))
	_, err := pool.PutModel(c.ctx, apitype.ModelSpec{
		Name: "chat", Image: nodetest.Python, Health: "/health", MinCopies: 2, Copies: 2, Command: []string{"python3", script, "chat", "$PORT"},
	})
	harness.Must(t, err)
	var model apitype.Model
	awakeOn := func() (hosts []string) {
		model, _ = pool.Model(c.ctx, "chat")
		for _, replica := range model.Copies {
			if replica.State == "awake" {
				hosts = append(hosts, replica.Host)
			}
		}
		return hosts
	}
	c.until("two copies are awake", func() bool { return len(awakeOn()) == 2 })
	if hosts := awakeOn(); hosts[0] == hosts[1] {
		t.Fatalf("both copies are on %s", hosts[0])
	}
	server := c.kubectl("-n", "gpupool", "get", "pod", "gpupool-0", "-o", "jsonpath={.spec.nodeName}")
	victim := model.Copies[slices.IndexFunc(model.Copies, func(x apitype.ModelCopy) bool { return x.Host != server })]
	node := c.real.Nodes[slices.IndexFunc(c.real.Nodes, func(n *nodetest.Node) bool { return n.Name == victim.Host })]
	var streams []io.ReadCloser
	for range 4 { // Each goes to the copy that has fewer.
		streams = append(streams, c.chat(`{"model":"chat","stream":true}`).Body) //nolint:bodyclose // countWhole closes it.
	}
	stopLoad := c.steadyLoad()

	node.CutOff()
	died := time.Now()
	node.PowerOff()
	c.until("the copy is missing", func() bool { return !slices.Contains(awakeOn(), node.Name) })
	t.Logf("missing after %s:\n%s", time.Since(died), c.MustRun("models"))
	if !strings.Contains(model.Reason, node.Name) || !strings.Contains(model.Reason, "unreachable") {
		t.Errorf("the model's reason is %q", model.Reason)
	}
	c.until("the copy is replaced", func() bool { return len(awakeOn()) == 2 })
	t.Logf("replaced after %s", time.Since(died))
	stopLoad()
	harness.Must(t, os.WriteFile(script+".end", nil, 0o644))
	if whole := countWhole(t, streams); whole != 2 {
		t.Errorf("%d of 4 streams are whole, want those of the other copy", whole)
	}
	c.until("Kubernetes notices", func() bool {
		return strings.Contains(c.kubectl("get", "node", node.Name, "-o", "jsonpath={.spec.taints}"), "unreachable")
	})
	c.until("the node's GPUs are unreachable", func() bool {
		return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Host == node.Name && g.Health == apitype.HealthUnreachable }) == 2
	})
	if task, err := pool.Task(c.ctx, victim.Task); err != nil || task.State != "running" {
		t.Errorf("the worker's pod has not been evicted, but its task is %s: %v", task.State, err)
	}
}

// steadyLoad sends five short requests a second, all of which must be answered.
func (c *realCluster) steadyLoad() (stop func()) {
	var all sync.WaitGroup
	var mu sync.Mutex
	var took []time.Duration
	stopped := make(chan struct{})
	ask := func() {
		began := time.Now()
		answer := c.chat(`{"model":"chat"}`)
		defer answer.Body.Close()
		if said, err := io.ReadAll(answer.Body); err != nil || answer.StatusCode != http.StatusOK {
			c.T.Errorf("a request got %s: %s, %v", answer.Status, said, err)
		}
		mu.Lock()
		defer mu.Unlock()
		took = append(took, time.Since(began))
	}
	all.Go(func() {
		for tick := time.Tick(200 * time.Millisecond); ; {
			all.Go(ask)
			select {
			case <-tick:
			case <-stopped:
				return
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(stopped)
		all.Wait()
		c.T.Logf("%d new requests; the slowest took %s", len(took), slices.Max(append(took, 0)))
	})
	c.T.Cleanup(stop)
	return stop
}

// countWhole reads streams to their ends. Those that are not whole must say so.
func countWhole(t *testing.T, streams []io.ReadCloser) (whole int) {
	t.Helper()
	for _, stream := range streams {
		text, err := io.ReadAll(stream)
		stream.Close()
		if strings.Contains(string(text), "[DONE]") {
			whole++
		} else if !strings.Contains(string(text), "retry the request") {
			t.Errorf("a stream ends with %q: %v", text[max(0, len(text)-200):], err)
		}
	}
	return whole
}
