// Package nodetest runs a Kubernetes cluster with real nodes for tests: kubelet, containerd, runc, CNI and a device
// plugin with fake GPUs. It needs root and cgroup v1. A node takes a few seconds to start and about 150 MiB of memory.
//
// The control plane has a network namespace with no route out, and each node has its own network, mount, PID and cgroup
// namespaces, so any number of clusters can run at once. Two shell scripts own these and clean up when the test process
// ends, even if it is killed. There is no kube-proxy and no DNS: pod addresses and the Service "kubernetes" work, and
// the apiserver reaches webhooks through their endpoints.
package nodetest

import (
	"cmp"
	"context"

	"k8s.io/apimachinery/pkg/util/wait"

	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
)

//go:embed network.sh
var networkScript string

//go:embed node.sh
var nodeScript string

// ControlIP is where pods and nodes reach the control plane, and the programs that run under Cluster.Enter.
const ControlIP = "10.200.0.1"

// waitLimit bounds every wait. It is long because the machine may be busy with other tests.
const waitLimit = 5 * time.Minute

type object = map[string]any

// Options describe a cluster.
type Options struct {
	Version string // of the control plane; default controlplane.DefaultVersion()
	Nodes   int    // default 2
	GPUs    int    // on each node; default 4
	Binary  string // path of the gpupool binary that the gpupool images run
	Kubelet string // additional top-level keys of the KubeletConfiguration, as YAML

	// Mounts are directories of this machine that every container sees at the same path, as if its image had them.
	// Directories under /usr are skipped, since the Python image already has the machine's /usr.
	Mounts []string
}

// Cluster is a running control plane with its nodes. Its methods fail the test that started it.
type Cluster struct {
	*controlplane.Plane
	Nodes []*Node
	Home  string // the directory that every node mounts as /home

	// Scratch is a directory that the test and every container can write to, at the same path.
	Scratch string

	t       testing.TB
	options Options
	dir     string
	network *script
}

// Start starts a cluster and waits until all its GPUs are allocatable. It skips the test where the machine cannot run
// one.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	o.Version = cmp.Or(o.Version, controlplane.DefaultVersion())
	o.Nodes = cmp.Or(o.Nodes, 2)
	o.GPUs = cmp.Or(o.GPUs, 4)
	links := requireHost(t, o.Version)
	dir, err := os.MkdirTemp("", "gpupool-nodes-") //nolint:usetesting // network.sh removes it, even if the test is killed
	c := &Cluster{t: t, options: o, dir: dir, Home: filepath.Join(dir, "home"), Scratch: filepath.Join(dir, "scratch")}
	c.must(err)
	c.network, err = startScript(filepath.Join(dir, "network.log"), "unshare", "--net", "bash", "-c", networkScript, "network.sh", dir)
	c.must(err)
	t.Cleanup(c.stop)

	c.must(os.Chmod(dir, 0o755))
	c.must(errors.Join(os.Mkdir(c.Home, 0o755), os.Mkdir(c.Scratch, 0o700), os.Chmod(c.Scratch, 0o777)))
	links["gpupool-binary"], links["scratch"] = o.Binary, c.Scratch
	for i, mount := range o.Mounts {
		links[fmt.Sprint("mount", i)] = mount
	}
	c.must(os.Mkdir(filepath.Join(dir, "links"), 0o700))
	for name, target := range links { // Nodes see these links under /run.
		c.must(os.Symlink(target, filepath.Join(dir, "links", name)))
	}
	c.must(os.WriteFile(filepath.Join(dir, "node.sh"), []byte(nodeScript), 0o600))
	c.must(writeImages(filepath.Join(dir, "images.tar"), filepath.Join(links["debian"], "bin", "busybox"), c.Scratch))
	c.startControlPlane()
	var background sync.WaitGroup
	background.Go(func() { wait.UntilWithContext(t.Context(), c.removeStalledPods, 5*time.Second) })
	t.Cleanup(background.Wait)
	for i := range o.Nodes {
		c.Nodes = append(c.Nodes, newNode(c, fmt.Sprint("node", i+1)))
		c.Nodes[i].boot()
	}
	for _, n := range c.Nodes {
		n.StartPlugin()
	}
	return c
}

// requireHost skips the test if the machine cannot run nodes. It returns the directories of their programs.
func requireHost(t testing.TB, version string) map[string]string {
	t.Helper()
	hosttest.Long(t)
	if version == controlplane.SourceBuiltVersion { // a kubelet may be three minor versions older than the apiserver
		version = controlplane.NewestPackagedVersion
	}
	kubernetes, err := controlplane.Binaries(version)
	SkipUnlessInstalled(t, err)
	hosttest.RequireRoot(t, "run a kubelet")
	hosttest.RequireNetNamespaces(t)
	hosttest.RequirePrograms(t, "bash", "ip", "nsenter", "flock", "setsid")
	probe, err := os.MkdirTemp("/sys/fs/cgroup/pids", "gpupool-probe-") //nolint:usetesting // it is a cgroup
	if err != nil {
		hosttest.Skip(t, "real Kubernetes nodes need writable cgroup v1 hierarchies")
	}
	debian, installErr := controlplane.InstallDir("kubernetes/debian", "usr/bin/containerd")
	if err := os.Remove(probe); err != nil {
		t.Fatal(err)
	}
	if installErr != nil {
		hosttest.Skip(t, "containerd is not unpacked (scripts/controlplane.sh, on Debian or Ubuntu)")
	}
	return map[string]string{"kubernetes": kubernetes, "debian": debian}
}

// SkipUnlessInstalled skips the test if err is controlplane.ErrNotBuilt, and fails it on any other error.
func SkipUnlessInstalled(t testing.TB, err error) {
	t.Helper()
	if errors.Is(err, controlplane.ErrNotBuilt) {
		skip := hosttest.SkipOptional
		if os.Getenv("GPUPOOL_TARGET") == "test-kubernetes" {
			skip = hosttest.Skip
		}
		skip(t, "a Kubernetes control plane, which make test-kubernetes installs")
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Tool returns the path of "kubectl" or "helm".
func Tool(t testing.TB, name string) string {
	t.Helper()
	dir, err := controlplane.InstallDir("kubernetes/tools/bin", name)
	SkipUnlessInstalled(t, err)
	return filepath.Join(dir, name)
}

func (c *Cluster) startControlPlane() {
	dir := filepath.Join(c.dir, "plane")
	c.must(os.Mkdir(dir, 0o700))
	var err error
	c.Plane, err = controlplane.StartWith(c.t.Context(), dir, controlplane.Options{
		Version: c.options.Version,
		NoKwok:  true,
		Enter:   c.Enter(),
		Dial:    c.Dial,
		Flags: map[string][]string{
			controlplane.APIServer: {
				"--bind-address=0.0.0.0", "--advertise-address=" + ControlIP, "--authorization-mode=Node", "--enable-admission-plugins=NodeRestriction",
				"--enable-aggregator-routing",
			},
			// The timeouts for failures are Kubernetes' defaults, because shorter ones would hide how long users wait.
			controlplane.Controller: {"--pvclaimbinder-sync-period=2s"},
		},
	})
	SkipUnlessInstalled(c.t, err)
	c.forward(c.listen(c.Address()), c.Address) // so that the kubeconfig works outside the namespace, too
	c.must(c.inNetwork(func() { c.forward(c.listen(serviceAddress), c.Address) }))
}

// Kubectl returns a kubectl command that acts as the cluster's admin.
func (c *Cluster) Kubectl(args ...string) *exec.Cmd { return c.tool("kubectl", args) }

// Helm returns a helm command that acts as the cluster's admin.
func (c *Cluster) Helm(args ...string) *exec.Cmd { return c.tool("helm", args) }

func (c *Cluster) tool(name string, args []string) *exec.Cmd {
	cmd := exec.CommandContext(c.t.Context(), Tool(c.t, name), args...)
	home := filepath.Join(c.dir, "tools")
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig, "KUBECACHEDIR="+home, "HELM_CACHE_HOME="+home,
		"HELM_CONFIG_HOME="+home, "HELM_DATA_HOME="+home)
	return cmd
}

// AddNode boots a machine for a Node object that an autoscaler has created. The object keeps its labels.
func (c *Cluster) AddNode(name string) *Node {
	n := newNode(c, name)
	c.Nodes = append(c.Nodes, n)
	n.PowerOn()
	return n
}

// AddVolume creates a local PersistentVolume on a node, since the cluster has no provisioner.
func (c *Cluster) AddVolume(n *Node) {
	dir, err := os.MkdirTemp(filepath.Join(n.dir, "lib"), "volume-")
	c.must(err)
	onNode := object{"key": "kubernetes.io/hostname", "operator": "In", "values": []string{n.Name}}
	c.must(c.Create(c.t.Context(), object{
		"apiVersion": "v1",
		"kind":       "PersistentVolume",
		"metadata":   object{"name": filepath.Base(dir)},
		"spec": object{
			"capacity":     object{"storage": "10Gi"},
			"accessModes":  []string{"ReadWriteOnce"},
			"local":        object{"path": "/var/lib/" + filepath.Base(dir)},
			"nodeAffinity": object{"required": object{"nodeSelectorTerms": []object{{"matchExpressions": []object{onNode}}}}},
		},
	}))
}

// Describe lists the nodes, the pods and the latest warnings, for the log of a failed test.
func (c *Cluster) Describe() string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // the test's context ends before its cleanup
	defer cancel()
	var out strings.Builder
	const deletions = "get pods -A -o custom-columns=NAME:.metadata.name,DELETED:.metadata.deletionTimestamp,FINALIZERS:.metadata.finalizers"
	for _, args := range []string{"get nodes", "get pods -A -o wide", deletions, "get events -A --field-selector type=Warning --sort-by lastTimestamp"} {
		argv := append(c.Enter(), Tool(c.t, "kubectl"), "--kubeconfig", c.Kubeconfig, "--cache-dir", filepath.Join(c.dir, "tools"))
		text, _ := exec.CommandContext(ctx, argv[0], append(argv[1:], strings.Fields(args)...)...).CombinedOutput() // it prints its errors
		fmt.Fprintf(&out, "kubectl %s\n%s\n", args, controlplane.LastLines(text, 40))
	}
	return out.String()
}

func (c *Cluster) stop() {
	if c.Plane != nil && c.t.Failed() {
		c.t.Log(c.Describe())
	}
	for _, n := range c.Nodes {
		if c.t.Failed() {
			c.t.Logf("the last errors of the kubelet of %s:\n%s", n.Name, n.kubeletErrors())
		}
		n.PowerOff()
	}
	if c.Plane != nil {
		c.Plane.Stop()
	}
	c.network.close()
}

func (c *Cluster) patch(path string, patch object) {
	c.t.Helper()
	_, err := c.Call(c.t.Context(), http.MethodPatch, path, patch)
	c.must(err)
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *Cluster) waitUntil(what string, done func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(waitLimit); !done(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting until %s", what)
		}
	}
}
