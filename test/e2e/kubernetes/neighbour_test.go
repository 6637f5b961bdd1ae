package kubernetes

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/test/harness"
)

// partitionProxy is a TCP proxy that can simulate a partition. Bytes sent during one arrive afterwards.
type partitionProxy struct {
	net.Listener
	cut sync.RWMutex
}

func newPartitionProxy(t testing.TB, to string) *partitionProxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	w := &partitionProxy{Listener: l}
	t.Cleanup(func() { l.Close() }) //nolint:errcheck // of a test
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				far, err := net.Dial("tcp", to)
				if err != nil {
					near.Close() //nolint:errcheck // of a test
					return
				}
				go w.carry(near, far)
				w.carry(far, near)
			}()
		}
	}()
	return w
}

func (w *partitionProxy) carry(from, to net.Conn) {
	defer to.Close()
	for b := make([]byte, 32<<10); ; {
		n, err := from.Read(b)
		w.cut.RLock()
		_, bad := to.Write(b[:n])
		w.cut.RUnlock()
		if err != nil || bad != nil {
			return
		}
	}
}

// connectNeighbour lets the Jobs of the namespace research run in another cluster, through a proxy.
func (c *realCluster) connectNeighbour(from *realCluster) *partitionProxy {
	harness.Must(c.T, from.Apply(from.ctx, install.Objects, "visitors.yaml"))
	file, err := from.ServiceAccountKubeconfig(from.ctx, "visitors", "visitor")
	harness.Must(c.T, err)
	text, err := os.ReadFile(file)
	harness.Must(c.T, err)
	_, rest, _ := strings.Cut(string(text), `server: "`)
	address, _, _ := strings.Cut(rest, `"`)
	u, err := url.Parse(address)
	harness.Must(c.T, err)
	w := newPartitionProxy(c.T, u.Host)
	dir := c.T.TempDir()
	harness.Must(c.T, os.WriteFile(filepath.Join(dir, "south"), bytes.ReplaceAll(text, []byte(u.Host), []byte(w.Addr().String())), 0o600))
	harness.Must(c.T, os.WriteFile(filepath.Join(dir, "settings.yaml"), fmt.Appendf(nil, `queue: {min_runtime: 0s}
kubernetes: {neighbours: [{name: south, kubeconfig: %s/south, namespaces: [research], lease: 10s}]}
`, dir), 0o600))
	c.StopWith(syscall.SIGKILL)
	c.Flags = []string{"--kubernetes", "--config", filepath.Join(dir, "settings.yaml")}
	c.Start()
	return w
}

// running counts the pods of a job that run in a cluster, whatever it is called there.
func (c *realCluster) running(namespace, job string) (n int) {
	for _, p := range c.pods(namespace) {
		if strings.HasPrefix(p.Metadata.Name, job+"-") && p.Status.Phase == "Running" {
			n++
		}
	}
	return n
}

// TestKubernetesNeighbour runs queued Jobs on another cluster's idle GPUs, where they can be preempted. During a
// partition a Job restarts in its own cluster, and never runs in both.
func TestKubernetesNeighbour(t *testing.T) {
	t.Parallel()
	south, home := newCluster(t, 1), newCluster(t, 1)
	ctx, done := context.WithTimeout(t.Context(), 10*time.Minute)
	defer done()
	south.ctx, home.ctx = ctx, ctx
	lender := south.Ready(ctx)
	line := home.connectNeighbour(south)
	home.Ready(home.ctx)
	home.manageNamespace("research")
	home.manageNamespace("product")
	home.job("product", "first", 1, 8, "sleep", "infinity")
	home.until("the cluster is full", func() bool { return home.running("product", "first") == 1 })
	home.job("research", "quick", 2, 2, "exit", "0")
	home.job("research", "train", 1, 4, "sleep", "infinity")
	home.until("a job completes in the remote cluster", func() bool { return home.jobHas("research", "quick", "Complete") })
	for _, p := range home.pods("research") {
		if p.Spec.NodeName != "" {
			t.Errorf("a pod ran in the home cluster, which had no free GPU: %+v", p)
		}
	}

	home.until("another job runs remotely, and its local pod reports that", func() bool {
		return slices.ContainsFunc(home.pods("research"), func(p seenPod) bool { return p.Status.Reason == "RunsIn-south" }) && south.running("visitors", "train") == 1
	})
	_, err := lender.PutTenant(south.ctx, "owner", apitype.TenantSpec{Guarantee: 8})
	harness.Must(t, err)
	south.manageNamespace("owner")
	south.job("owner", "urgent", 1, 8, "exit", "0")
	south.until("the remote owner reclaims its GPUs", func() bool { return south.jobHas("owner", "urgent", "Complete") })
	home.job("research", "rogue", 1, 4, "sleep", "infinity")
	home.until("the home cluster sees both jobs running remotely", func() bool { // Otherwise it would wait for the partition to heal.
		text, err := home.Call(ctx, http.MethodGet, "/apis/batch/v1/namespaces/research/jobs", nil)
		harness.Must(t, err)
		return strings.Count(string(text), `"gpupool.dev/begun":"true"`) == 2 && south.running("visitors", "train")+south.running("visitors", "rogue") == 2
	})

	home.StopWith(syscall.SIGKILL) // A restarted server must remember the remote Jobs.
	home.Start()
	line.cut.Lock()
	cut := time.Now()
	for _, j := range south.visitors() { // it does not end there by itself: what is looked for below must find that
		if strings.HasPrefix(j, "rogue-") {
			_, err := south.Call(south.ctx, http.MethodPatch, "/apis/batch/v1/namespaces/visitors/jobs/"+j, object{"spec": object{"activeDeadlineSeconds": 10000}})
			harness.Must(t, err)
		}
	}
	_, err = home.Call(home.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/product/jobs/first?propagationPolicy=Background", nil)
	harness.Must(t, err)
	both := map[string]bool{}
	home.until("the jobs run in the home cluster after a one-minute partition", func() bool {
		n := 0
		for _, job := range []string{"train", "rogue"} {
			if home.running("research", job) > 0 { // and does from now on
				n++
				both[job] = both[job] || south.running("visitors", job) > 0
			}
		}
		return n == 2 && time.Since(cut) > time.Minute
	})
	line.cut.Unlock()
	home.until("the remote copies are deleted", func() bool { return len(south.visitors()) == 0 })
	if both["train"] || !both["rogue"] {
		t.Errorf("%v ran in both clusters, want only the job whose deadline was removed", both)
	}
	if home.running("research", "train") != 1 || home.jobHas("research", "train", "Failed") {
		t.Error("the job did not keep running in the home cluster")
	}
}

// visitors are the jobs of the other cluster.
func (c *realCluster) visitors() (names []string) {
	var l struct{ Items []seenJob }
	c.list("/apis/batch/v1/namespaces/visitors/jobs", &l)
	for _, j := range l.Items {
		names = append(names, j.Metadata.Name)
	}
	return names
}
