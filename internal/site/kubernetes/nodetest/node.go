package nodetest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"

	corev1 "k8s.io/api/core/v1"
)

// Node is a machine of the cluster. It shares the test's file system, except for /home, /run, /var/lib and /var/log.
type Node struct {
	Name string // node1, node2 and so on

	cluster    *Cluster
	number     int
	dir        string  // its disk, which it sees as /run/node
	init       *script // nil while it is powered off
	plugin     *plugin
	stopPlugin func() // nil while the plugin is stopped
}

const containerdConfig = `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs",
  "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {bin_dir = "/run/debian/usr/lib/cni", conf_dir = "/run/node/cni"}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "/run/node/runtime-spec.json"
`

// kubeletConfig admits anonymous requests, as only the cluster's own network reaches the kubelet. Image garbage
// collection is off because nothing could pull the images again.
const kubeletConfig = `apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
hairpinMode: none
resolvConf: ""
clusterDNS: [127.0.0.1] # there is none, so lookups fail at once
volumePluginDir: /var/lib/kubelet/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 10Mi, nodefs.available: 10Mi, imagefs.available: 10Mi}
`

const cniConfig = `{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.244.%d.0/24"}}]}`

// gpuLabels are those of NVIDIA's GPU feature discovery.
const gpuLabels = "nvidia.com/gpu.present=true,nvidia.com/gpu.product=NVIDIA-H100-80GB-HBM3,nvidia.com/gpu.memory=81559," +
	"nvidia.com/gpu.replicas=1,nvidia.com/gpu.sharing-strategy=none,nvidia.com/gpu.count=%d"

func newNode(c *Cluster, name string) *Node {
	number := len(c.Nodes) + 1
	n := &Node{Name: name, cluster: c, number: number, dir: filepath.Join(c.dir, fmt.Sprint("node", number))}
	n.plugin = &plugin{unhealthy: map[string]bool{}, changed: make(chan struct{})}
	for i := range c.options.GPUs {
		n.plugin.devices = append(n.plugin.devices, fmt.Sprintf("GPU-%s-%d", name, i))
	}
	for _, dir := range []string{"lib", "log", "cni"} {
		c.must(os.MkdirAll(filepath.Join(n.dir, dir), 0o755))
	}
	spec, err := c.runtimeSpec()
	c.must(err)
	admin, err := os.ReadFile(c.Kubeconfig)
	c.must(err)
	// The kubelet impersonates its node, so that the Node authorizer and NodeRestriction apply to it.
	kubeconfig := strings.NewReplacer("//127.0.0.1:", "//"+ControlIP+":", "{token:",
		"{as: 'system:node:"+name+"', as-groups: ['system:nodes'], token:")
	for file, text := range map[string]string{
		"containerd.toml": containerdConfig, "runtime-spec.json": string(spec), "cni/10.conflist": fmt.Sprintf(cniConfig, number),
		"kubelet.yaml": kubeletConfig + c.options.Kubelet, "kubeconfig": kubeconfig.Replace(string(admin)),
	} {
		c.must(os.WriteFile(filepath.Join(n.dir, file), []byte(text), 0o600))
	}
	c.must(os.Link(filepath.Join(c.dir, "images.tar"), filepath.Join(n.dir, "images.tar")))
	return n
}

// IP returns the node's address.
func (n *Node) IP() string { return fmt.Sprintf("10.200.0.%d", 10+n.number) }

// Devices returns the IDs of its GPUs. A container finds its own in $NVIDIA_VISIBLE_DEVICES.
func (n *Node) Devices() []string { return slices.Clone(n.plugin.devices) }

// Command returns a command that runs on the node, as root and in its root directory.
func (n *Node) Command(args ...string) *exec.Cmd {
	enter := []string{"--target", strconv.Itoa(n.init.pid), "--net", "--mount", "--uts", "--ipc", "--pid", "--"}
	return exec.CommandContext(n.cluster.t.Context(), "nsenter", append(enter, args...)...)
}

// boot starts the node without its device plugin.
func (n *Node) boot() {
	c := n.cluster
	var err error
	argv := append(c.Enter(), "bash", filepath.Join(c.dir, "node.sh"), c.dir, strconv.Itoa(n.number))
	n.init, err = startScript(filepath.Join(n.dir, "init.log"), argv...)
	c.must(err)
	c.must(n.init.run("start containerd --config containerd.toml"))
	c.waitUntil("containerd listens on "+n.Name, func() bool { return n.init.run("test -S /run/containerd/containerd.sock") == nil })
	c.must(n.init.run("test ! -e images.tar || { ctr --connect-timeout 5m --namespace k8s.io images import images.tar && rm images.tar; }"))
	n.StartKubelet()
}

// PowerOff kills everything on the node at once, and keeps its disk. The control plane notices after 50 seconds, and
// evicts its pods 5 minutes later.
func (n *Node) PowerOff() {
	if n.init == nil {
		return
	}
	syscall.Kill(n.init.pid, syscall.SIGKILL) //nolint:errcheck // close waits for its end in any case
	n.StopPlugin()
	n.init.close()
	n.init = nil
}

// PowerOn boots the node and waits until its GPUs are allocatable. As on a real machine, where the device plugin is
// itself a pod, the kubelet starts first and rejects the GPU pods that it had before.
func (n *Node) PowerOn() {
	n.boot()
	n.cluster.waitUntil(n.Name+" has booted", func() bool {
		bootID, err := os.ReadFile(fmt.Sprintf("/proc/%d/root/proc/sys/kernel/random/boot_id", n.init.pid))
		n.cluster.must(err)
		return n.status().NodeInfo.BootID == strings.TrimSpace(string(bootID))
	})
	n.StartPlugin()
}

// Reboot powers the node off and on.
func (n *Node) Reboot() {
	n.PowerOff()
	n.PowerOn()
}

// StopKubelet kills the kubelet. Its containers keep running.
func (n *Node) StopKubelet() { n.cluster.must(n.init.run("stop kubelet")) }

// StartKubelet starts the kubelet, and does not wait for it.
func (n *Node) StartKubelet() {
	labels := fmt.Sprintf(gpuLabels, len(n.plugin.devices))
	n.cluster.must(n.init.run("start kubelet --config kubelet.yaml --kubeconfig kubeconfig --hostname-override " + n.Name +
		" --node-ip " + n.IP() + " --node-labels " + labels))
}

// kubeletErrors returns the end of the kubelet's log, without its informational lines.
func (n *Node) kubeletErrors() string {
	log, _ := os.ReadFile(filepath.Join(n.dir, "kubelet.log")) // a missing log is an empty one
	return controlplane.LastLines(regexp.MustCompile(`(?m)^I\d{4} .*\n`).ReplaceAll(log, nil), 10)
}

// StopPlugin stops the device plugin. The kubelet soon reports no allocatable GPUs, and running pods keep theirs.
func (n *Node) StopPlugin() {
	if n.stopPlugin != nil {
		n.stopPlugin()
		n.stopPlugin = nil
	}
}

// StartPlugin starts the device plugin, and waits until the node is ready and its healthy GPUs are allocatable.
func (n *Node) StartPlugin() {
	n.StopPlugin()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	dir := fmt.Sprintf("/proc/%d/root/var/lib/kubelet/device-plugins", n.init.pid) // short enough for a socket address
	go func() {
		defer close(done)
		n.plugin.serve(ctx, dir)
	}()
	n.stopPlugin = func() { cancel(); <-done }
	n.plugin.mu.Lock()
	healthy := len(n.plugin.devices) - len(n.plugin.unhealthy)
	n.plugin.mu.Unlock()
	n.WaitAllocatable(healthy)
}

// Rejoin deletes the Node object and lets the kubelet register again, without a device plugin or any previously
// registered resources.
func (n *Node) Rejoin() {
	n.StopPlugin()
	n.StopKubelet()
	n.cluster.must(n.init.run("rm -rf /var/lib/kubelet/device-plugins"))
	_, err := n.cluster.Call(n.cluster.t.Context(), http.MethodDelete, "/api/v1/nodes/"+n.Name, nil)
	n.cluster.must(err)
	n.StartKubelet()
	n.WaitAllocatable(0)
}

// Start runs a program on the node until stop is called. Its output goes to NAME.log beside the kubelet's.
func (n *Node) Start(name, arguments string) (stop func()) {
	n.cluster.must(n.init.run("start " + name + " " + arguments))
	return func() { n.cluster.must(n.init.run("stop " + name)) }
}

// WaitAllocatable waits until the node is ready and reports that many allocatable GPUs.
func (n *Node) WaitAllocatable(gpus int) {
	n.cluster.t.Helper()
	n.cluster.waitUntil(fmt.Sprintf("%s is ready with %d allocatable GPUs", n.Name, gpus), func() bool {
		status := n.status()
		allocatable := status.Allocatable["nvidia.com/gpu"]
		return allocatable.Value() == int64(gpus) && slices.ContainsFunc(status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
	})
}

// status is empty until the kubelet has registered the node.
func (n *Node) status() corev1.NodeStatus {
	var node corev1.Node
	if text, err := n.cluster.Call(n.cluster.t.Context(), http.MethodGet, "/api/v1/nodes/"+n.Name, nil); err == nil {
		n.cluster.must(json.Unmarshal(text, &node))
	}
	return node.Status
}

// SetHealthy changes the health that the device plugin reports for a GPU.
func (n *Node) SetHealthy(id string, healthy bool) {
	p := n.plugin
	if !slices.Contains(p.devices, id) {
		n.cluster.t.Fatalf("%s has no GPU %q, only %v", n.Name, id, p.devices)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if healthy {
		delete(p.unhealthy, id)
	} else {
		p.unhealthy[id] = true
	}
	close(p.changed)
	p.changed = make(chan struct{})
}

// RefuseAllocations makes the device plugin fail every allocation, so that the kubelet rejects new GPU pods with
// UnexpectedAdmissionError.
func (n *Node) RefuseAllocations(refuse bool) {
	n.plugin.mu.Lock()
	defer n.plugin.mu.Unlock()
	n.plugin.refuse = refuse
}

// Drain runs kubectl drain, which cordons the node and waits until its pods are gone.
func (n *Node) Drain() {
	out, err := n.cluster.Kubectl("drain", n.Name, "--force", "--ignore-daemonsets", "--delete-emptydir-data", "--timeout",
		waitLimit.String()).CombinedOutput()
	if err != nil {
		n.cluster.t.Fatalf("kubectl drain %s: %v\n%s", n.Name, err, out)
	}
}

// Cordon marks the node unschedulable.
func (n *Node) Cordon() { n.setUnschedulable(true) }

// Uncordon marks the node schedulable.
func (n *Node) Uncordon() { n.setUnschedulable(false) }

func (n *Node) setUnschedulable(unschedulable bool) {
	n.cluster.patch("/api/v1/nodes/"+n.Name, object{"spec": object{"unschedulable": unschedulable}})
}
