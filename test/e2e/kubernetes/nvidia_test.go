package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// layout is a machine for the NVML mock, and a configuration of NVIDIA's device plugin and GPU feature discovery.
type layout struct {
	name, machine, config string
	resource              corev1.ResourceName
	offered               int64
	models                string // that gpupool lists
	isolation             string // of a pod with one of the resource
}

func instances(profile int, starts ...int) (lines string) {
	for _, start := range starts {
		lines += fmt.Sprintf("instance 0 %d %d\n", profile, start)
	}
	return "mode-change immediate\nmig 0 on\n" + lines
}

func layouts() []layout {
	const (
		h100, gpu     = "gpu 1 H100-80GB\n", "nvidia.com/gpu"
		single, mixed = "flags: {migStrategy: single}\n", "flags: {migStrategy: mixed}\n"
		// The B300's name, memory and profile name are real; the instance's size is assumed.
		b300 = "board B300 10 275040 8 NVIDIA B300 SXM6 AC\nprofile B300 0 19 1g.34gb 1 1 7 18 31232 0x7f\nprofile B300 4 0 7g.269gb 7 8 1 148 274432 1\ngpu 1 B300\n"
	)
	shared := func(how, resource string, n int) string {
		return fmt.Sprintf("sharing: {%s: {resources: [{name: %s, replicas: %d}]}}\n", how, resource, n)
	}
	times := func(n int, model string) string { return strings.Join(slices.Repeat([]string{model}, n), " ") }
	seven := instances(19, 0, 1, 2, 3, 4, 5, 6)
	return []layout{
		{"whole", "gpu 2 H100-80GB\n", "", gpu, 2, times(2, "H100-80GB"), "exclusive"},
		{"time-sliced", h100, shared("timeSlicing", gpu, 2), gpu, 2, times(2, "H100-80GB"), "soft"},
		{"mps", h100, "flags: {mpsRoot: /run/mps}\n" + shared("mps", gpu, 4), gpu, 4, times(4, "H100-80GB-MPS-4"), "soft"},
		{"single", h100 + seven, single, gpu, 7, "H100-80GB-MIG-7x1g.10gb", "hard"},
		{"single-time-sliced", h100 + seven, single + shared("timeSlicing", gpu, 2), gpu, 14, times(2, "H100-80GB-MIG-7x1g.10gb-SHARED"), "soft"},
		{"mixed", "gpu 2 H100-80GB\n" + instances(9, 0, 4), mixed, "nvidia.com/mig-3g.40gb", 2, "H100-80GB H100-80GB-MIG-2x3g.40gb", "hard"},
		{"mixed-time-sliced", h100 + instances(9, 0, 4), mixed + shared("timeSlicing", "nvidia.com/mig-3g.40gb", 3), "nvidia.com/mig-3g.40gb", 6, times(3, "H100-80GB-MIG-2x3g.40gb-SHARED"), "soft"},
		{"a30", "gpu 1 A30\n" + instances(14, 0, 1, 2, 3), mixed, "nvidia.com/mig-1g.6gb", 4, "A30-24GB-MIG-4x1g.6gb", "hard"},
		{"b300", b300 + seven, mixed, "nvidia.com/mig-1g.34gb", 7, "B300-SXM6-AC-269GB-MIG-7x1g.34gb", "hard"},
	}
}

// TestUpstreamNVIDIA runs NVIDIA's device plugin and GPU feature discovery on a real kubelet, over the NVML mock. gpupool
// must list what the node has, and run a pod on it with the isolation that it really gets. With GPUPOOL_RECORD=1 it
// rewrites testdata/kubernetes/nodes, which TestRecordedNodes reads.
func TestUpstreamNVIDIA(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{GPUs: 1})
	pool := c.install("{}")
	c.manageNamespace("research")
	for _, l := range layouts() {
		t.Run(l.name, func(t *testing.T) {
			c := c.in(t)
			ctx, cancel := context.WithTimeout(c.ctx, 2*time.Minute)
			defer cancel()
			c.ctx = ctx
			defer c.startNVIDIA(l)()
			var listed string
			defer func() { t.Logf("gpupool lists %s", listed) }()
			c.until("gpupool lists "+l.models, func() bool {
				gpus, err := client.All(pool.GPUs(c.ctx, client.GPUQuery{}))
				var models []string
				for _, g := range gpus {
					// Until the next scan, the previous layout is listed. Two whole GPUs differ from two replicas only in Replica.
					if g.Host == "node2" && g.Health == "ok" && g.Replica == (l.isolation == "soft") {
						models = append(models, g.Model)
					}
				}
				slices.Sort(models)
				listed = strings.Join(models, " ")
				return err == nil && listed == l.models
			})
			spec := template(0, "sh", "-c", `echo "$NVIDIA_VISIBLE_DEVICES"; trap exit TERM; sleep 9999 & wait`)
			spec["containers"].([]object)[0]["resources"] = object{"limits": object{string(l.resource): 1}}
			spec["nodeSelector"] = object{corev1.LabelHostname: "node2"}
			c.create("v1", "Pod", "research/"+l.name, object{"spec": spec})
			var task apitype.Task
			c.until("its pod runs", func() bool { task = c.task(pool, "Pod/"+l.name); return task.State == "running" })
			c.awaitText("pods/"+l.name+"/log", map[bool]string{true: "MIG-", false: "GPU-"}[strings.Contains(l.models, "MIG")])
			if task.Enforcement != l.isolation {
				t.Errorf("its isolation is %q, wanted %q", task.Enforcement, l.isolation)
			}
			c.kubectl("-n", "research", "delete", "pod", l.name)
		})
	}
}

// startNVIDIA gives node2 a layout, as a node that has just joined.
func (c *nodeCluster) startNVIDIA(l layout) (stop func()) {
	built, err := controlplane.SourceBuildDir()
	harness.Must(c.T, err)
	mock, dir := hosttest.BuildMock(c.T, "nvml"), filepath.Join(c.real.Scratch, l.name)
	harness.Must(c.T, os.Mkdir(dir, 0o755))
	run := fmt.Sprintf(`export LD_LIBRARY_PATH=%s MOCK_NVML_STATE=%s/state PATH=%[2]s:$PATH
mkdir -p /run/mps/nvidia.com/gpu/pipe /run/mps/shm
mount --bind %[1]s/root/proc/driver /proc/driver
exec "$@" --config-file %[2]s/nvidia.yaml --device-discovery-strategy nvml
`, mock, dir)
	for name, text := range map[string]string{"config": l.machine, "nvidia.yaml": "version: v1\n" + l.config, "run": run, "nvidia-cuda-mps-control": "#!/bin/sh\n"} {
		harness.Must(c.T, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755))
	}
	node := c.real.Nodes[1]
	node.Rejoin()
	discover := node.Command("unshare", "-m", "sh", dir+"/run", built+"/gpu-feature-discovery", "--oneshot", "--no-timestamp", "--use-node-feature-api=false", "--output-file", dir+"/labels")
	labels := runDiscovery(c.T, discover, dir+"/labels")
	change := object{"nvidia.com/gpu.sharing-strategy": nil, "nvidia.com/gpu.replicas": nil}
	for key, value := range labels {
		change[key] = value
	}
	c.change("/api/v1/nodes/node2", object{"metadata": object{"labels": change}})
	stop = node.Start("unshare", "-m sh "+dir+"/run "+built+"/nvidia-device-plugin")
	var n corev1.Node
	c.until("the plugin offers its devices", func() bool {
		c.list("/api/v1/nodes/node2", &n)
		hasWhole := !n.Status.Allocatable.Name("nvidia.com/gpu", "").IsZero()
		return n.Status.Allocatable.Name(l.resource, "").Value() == l.offered && (hasWhole || l.name != "mixed")
	})
	if os.Getenv("GPUPOOL_RECORD") != "" {
		for r := range n.Status.Capacity {
			if !strings.HasPrefix(string(r), "nvidia.com/") {
				delete(n.Status.Capacity, r)
			}
		}
		delete(labels, "nvidia.com/gpu.machine")
		text, err := json.MarshalIndent(object{"metadata": object{"labels": labels}, "status": object{"capacity": n.Status.Capacity}}, "", "  ")
		harness.Must(c.T, err)
		harness.Must(c.T, os.WriteFile("../../../testdata/kubernetes/nodes/"+l.name+".json", append(text, '\n'), 0o644))
	}
	return stop
}

func runDiscovery(t testing.TB, cmd *exec.Cmd, file string) map[string]string {
	t.Helper()
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("GPU feature discovery: %v\n%s", err, said)
	}
	text, err := os.ReadFile(file)
	harness.Must(t, err)
	labels := map[string]string{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		labels[key] = value
	}
	return labels
}
