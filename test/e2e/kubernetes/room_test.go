package kubernetes

import (
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesGrows: a cluster autoscaler, which looks at pods that the scheduler finds no place for, hears of the first in
// line, as far as the settings go. The node that it adds is for them.
func TestKubernetesGrows(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	c.StopWith(syscall.SIGKILL)
	harness.Must(t, os.WriteFile(c.Flags[2], []byte("kubernetes: {autoscale: 8}\n"), 0o600))
	c.Start()
	c.Ready(c.ctx)
	c.space("research")
	lacks := func() (unschedulable, all int) {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/gpupool/pods", nil)
		harness.Must(t, err)
		var l struct{ Items []json.RawMessage }
		harness.Must(t, json.Unmarshal(text, &l))
		for _, p := range l.Items {
			if strings.Contains(string(p), `"reason":"Unschedulable"`) && strings.Contains(string(p), `"priority":-1`) { // others' pods may have its place
				unschedulable++
			}
		}
		return unschedulable, len(l.Items)
	}
	for _, name := range []string{"first", "second"} {
		c.job("research", name, 2, 4, "sleep", "infinity")
	}
	for i, node := range []string{"one", "two"} {
		c.until("the cluster lacks room for one job", func() bool {
			n, all := lacks()
			if all > 2 {
				t.Fatalf("%d pods ask for room, and the settings allow two", all)
			}
			run, _ := c.runs("research")
			return n == 2 && run == 2*i
		})
		has := object{"nvidia.com/gpu": "8", "cpu": "64", "memory": "512Gi", "pods": "110"}
		harness.Must(t, c.Make(c.ctx, object{"apiVersion": "v1", "kind": "Node", "status": object{"capacity": has, "allocatable": has}, "metadata": object{
			"name": node, "labels": object{"kubernetes.io/hostname": node, "nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559"},
		}}))
		c.until("it runs there", func() bool { run, _ := c.runs("research"); return run == 2*i+2 })
	}
	c.until("nothing more is asked for", func() bool { _, all := lacks(); return all == 0 })
}
