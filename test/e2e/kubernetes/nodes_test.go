package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// nodeCluster is a cluster with real nodes, in which gpupool runs as a pod. The methods of harness.Server that run commands
// work after connect; those that start or end the server do not apply.
type nodeCluster struct {
	*realCluster
	real *nodetest.Cluster
}

// newNodeCluster starts a cluster that does not have gpupool yet.
func newNodeCluster(t *testing.T, o nodetest.Options) *nodeCluster {
	t.Helper()
	o.Binary = harness.Binary(t)
	nodes := nodetest.Start(t, o)
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	t.Cleanup(cancel)
	c := &nodeCluster{&realCluster{Plane: nodes.Plane, Server: &harness.Server{T: t, Data: t.TempDir()}, ctx: ctx}, nodes}
	t.Cleanup(func() {
		if t.Failed() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			log, err := c.Call(ctx, http.MethodGet, "/api/v1/namespaces/gpupool/pods/gpupool-0/log?tailLines=100", nil)
			t.Logf("the log of gpupool-0 (%v):\n%s", err, log)
		}
	})
	return c
}

// in returns the cluster for use in a subtest, whose waits time out after 15 minutes. Kubernetes takes six to evict the
// pods of a dead node.
func (c *nodeCluster) in(t *testing.T) *nodeCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(cancel)
	server := &harness.Server{T: t, Data: c.Data, Addr: c.Addr}
	return &nodeCluster{&realCluster{Plane: c.Plane, Server: server, ctx: ctx}, c.real}
}

// kubectl runs kubectl, which must succeed, and returns its stdout.
func (c *nodeCluster) kubectl(args ...string) string {
	c.T.Helper()
	return harness.Run(c.real.Kubectl(args...)).OK(c.T)
}

// install applies deploy/kubernetes with a configuration, as docs/kubernetes.md describes. The server runs on node1.
func (c *nodeCluster) install(config string) *client.Client {
	c.T.Helper()
	dir := c.T.TempDir()
	harness.Must(c.T, os.CopyFS(dir, os.DirFS("../../../deploy/kubernetes")))
	kustomization, err := os.ReadFile(filepath.Join(dir, "kustomization.yaml"))
	harness.Must(c.T, err)
	kustomization = append(kustomization, "secretGenerator: [{name: settings, namespace: gpupool, behavior: replace, files: [config.yaml]}]\n"...)
	harness.Must(c.T, os.WriteFile(filepath.Join(dir, "kustomization.yaml"), kustomization, 0o600))
	harness.Must(c.T, os.WriteFile(filepath.Join(dir, "config.yaml"), []byte(config+"\n"), 0o600))
	c.real.AddVolume(c.real.Nodes[0])
	c.kubectl("apply", "-k", dir)
	return c.connect()
}

// connect waits until gpupool-0 is ready, and points the test's commands at it. They follow it through restarts.
func (c *nodeCluster) connect() *client.Client {
	c.T.Helper()
	c.until("gpupool-0 is ready", func() bool { return c.serverAddress(c.ctx) != "" })
	token := c.kubectl("-n", "gpupool", "exec", "gpupool-0", "--", "sh", "-c", "cat /etc/gpupool/admin.token 2>/dev/null || cat /var/lib/gpupool/admin.token")
	harness.Must(c.T, os.WriteFile(filepath.Join(c.Data, datadir.AdminToken), []byte(token), 0o600))
	c.Addr = c.real.Forward(func() string { return c.serverAddress(c.ctx) })
	file, err := datadir.Advertise(c.Data, datadir.Server{URL: "http://" + c.Addr, Socket: c.adminSocket()})
	harness.Must(c.T, err)
	c.T.Cleanup(func() { harness.Must(c.T, file.Close()) })
	return c.Client("http://" + c.Addr)
}

// adminSocket serves a socket that adds the admin's token to requests, so that commands need only --data.
func (c *nodeCluster) adminSocket() string {
	dir, err := os.MkdirTemp("/tmp", "gpupool-") // a socket's path must be short
	harness.Must(c.T, err)
	l, err := net.Listen("unix", filepath.Join(dir, "socket"))
	harness.Must(c.T, err)
	addr, token := c.Addr, c.Token()
	server := &http.Server{Handler: &httputil.ReverseProxy{
		FlushInterval: -1,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: addr})
			if r.Out.Header.Get("Authorization") == "" {
				r.Out.Header.Set("Authorization", "Bearer "+token)
			}
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }, // hang up, as a dead server does
	}}
	go server.Serve(l) //nolint:errcheck // it is closed below
	c.T.Cleanup(func() { harness.Must(c.T, errors.Join(server.Close(), os.RemoveAll(dir))) })
	return l.Addr().String()
}

// serverAddress is the address of gpupool-0, or empty while it is not ready.
func (c *nodeCluster) serverAddress(ctx context.Context) string { return c.addressOf(ctx, "gpupool-0") }

func (c *nodeCluster) addressOf(ctx context.Context, server string) string {
	var pod corev1.Pod
	text, err := c.Call(ctx, http.MethodGet, "/api/v1/namespaces/gpupool/pods/"+server, nil)
	if err != nil || json.Unmarshal(text, &pod) != nil || pod.DeletionTimestamp != nil {
		return ""
	}
	for _, condition := range pod.Status.Conditions {
		if condition.Type == corev1.PodReady && condition.Status == corev1.ConditionTrue {
			return pod.Status.PodIP + ":8470"
		}
	}
	return ""
}

// withHome mounts the nodes' shared /home into the container of a template.
func withHome(spec object) object {
	spec["volumes"] = []object{{"name": "home", "hostPath": object{"path": "/home"}}}
	spec["containers"].([]object)[0]["volumeMounts"] = []object{{"name": "home", "mountPath": "/home"}}
	return spec
}

// pythonMounts returns the directories that a container needs to run the interpreter of a Python environment.
func pythonMounts(t *testing.T, python string) []string {
	t.Helper()
	hosttest.Long(t)
	out, err := exec.Command(python, "-c", "import os, sys; print(sys.prefix, os.path.realpath(sys.prefix), sys.base_prefix, sep='\\n')").Output()
	harness.Must(t, err)
	return slices.Compact(strings.Split(strings.TrimSpace(string(out)), "\n"))
}
