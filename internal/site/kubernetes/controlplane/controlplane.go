// Package controlplane starts a real Kubernetes control plane on this machine, for tests and measurements: etcd, the
// apiserver, the scheduler and the controllers, with nodes that kwok simulates. Package nodetest adds real nodes.
//
// scripts/controlplane.sh installs the programs once. They take four seconds to start and half a GiB of memory, which
// grows with the objects in the cluster.
package controlplane

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/keyutil"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// stages define the life cycle of pods on simulated nodes.
//
//go:embed kwok.yaml
var stages string

// The programs, in the order in which they start.
const (
	Etcd       = "etcd"
	APIServer  = "kube-apiserver"
	Scheduler  = "kube-scheduler"
	Controller = "kube-controller-manager"
	Kwok       = "kwok"
	Operators  = "operators" // JobSet, Trainer and KubeRay; not started by default
	Upstream   = "upstream"  // Kubeflow's training and MPI operators, and LeaderWorkerSet; optional, like Kueue
	Kueue      = "kueue"     // built only on request, and not started by default
	kueueHook  = "kueue-webhook"
)

// Plane is a running control plane.
type Plane struct {
	Kubeconfig string // path of the admin's kubeconfig
	Version    string // Oldest, NewestPackagedVersion or SourceBuiltVersion

	options   Options
	kubeBin   string // the directory of the programs whose names start with kube-
	dir, bin  string
	token     string
	http      *http.Client
	ports     map[string]int
	portLocks []*net.UDPConn // see reservePort
	running   map[string]*exec.Cmd
}

// Options configure a control plane. The zero value is DefaultVersion on loopback, with kwok.
type Options struct {
	Version string
	Flags   map[string][]string // additional flags by program, which override the defaults
	NoKwok  bool

	// Enter is a command prefix that runs a program in another network namespace, and Dial connects to an address
	// there.
	Enter []string
	Dial  func(ctx context.Context, addr string) (net.Conn, error)
}

// StartWith starts a control plane that keeps its files in dir, and waits until it serves.
func StartWith(ctx context.Context, dir string, o Options) (*Plane, error) {
	p := &Plane{
		Kubeconfig: filepath.Join(dir, "kubeconfig"),
		Version:    cmp.Or(o.Version, DefaultVersion()),
		options:    o,
		dir:        dir,
		token:      rand.Text(),
		http:       newHTTPClient(o.Dial),
		ports:      map[string]int{},
		running:    map[string]*exec.Cmd{},
	}
	var err error
	if p.bin, err = SourceBuildDir(); err != nil {
		return nil, err
	}
	if p.kubeBin, err = Binaries(p.Version); err != nil {
		return nil, err
	}
	if err := p.prepare(); err != nil {
		p.Stop()
		return nil, err
	}
	for _, name := range []string{Etcd, APIServer, Scheduler, Controller, Kwok} {
		if name == Kwok && o.NoKwok {
			continue
		}
		if err := p.StartComponent(ctx, name); err != nil {
			p.Stop()
			return nil, err
		}
	}
	if err := p.awaitPath(ctx, "/api/v1/namespaces/default/serviceaccounts/default"); err != nil { // Pods are rejected until it exists.
		p.Stop()
		return nil, err
	}
	return p, nil
}

// awaitPath waits until a path can be read.
func (p *Plane) awaitPath(ctx context.Context, path string) error {
	return wait.PollUntilContextCancel(ctx, pollInterval, true, func(ctx context.Context) (bool, error) {
		_, err := p.Call(ctx, http.MethodGet, path, nil)
		return err == nil, nil
	})
}

// prepare writes the files that the programs share, and finds their ports.
func (p *Plane) prepare() error {
	for _, name := range []string{Etcd, "peer", APIServer, Scheduler, Controller, Kwok, Operators, Upstream, Kueue, kueueHook} {
		if err := p.reservePort(name); err != nil {
			return err
		}
	}
	key, err := keyutil.MakeEllipticPrivateKeyPEM()
	if err != nil {
		return err
	}
	for name, text := range map[string][]byte{
		"sa.key":     key,
		"tokens.csv": []byte(p.token + ",admin,admin,system:masters\n"),
		"kubeconfig": []byte(p.kubeconfig(p.token, "default")),
		"kwok.yaml":  []byte(strings.ReplaceAll(stages, "$DIR", p.dir)),
		"kueue.yaml": fmt.Appendf(nil, kueueConfig, p.ports[Kueue], p.ports[kueueHook]),
		"pod.log":    nil,
	} {
		if err := os.WriteFile(p.File(name), text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// StartComponent starts or restarts one of the programs, and waits until it is ready.
func (p *Plane) StartComponent(ctx context.Context, name string) error {
	log, err := os.OpenFile(p.File(name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() // The child has its own descriptor.
	program, args := filepath.Join(p.bin, name), append(p.args(name), p.options.Flags[name]...)
	if strings.HasPrefix(name, "kube-") {
		program = filepath.Join(p.kubeBin, name)
		if p.Version == NewestPackagedVersion && !p.options.NoKwok {
			// Later versions enable these by default. Clusters with real nodes stay stock.
			args = append(args, "--feature-gates=DRAPartitionableDevices=true,DRAExtendedResource=true")
		}
	}
	if name == Kueue { // Kueue reads its certificate from a fixed path, so it gets a private mount.
		args = append([]string{"--mount", "--map-root-user", "sh", "-c", kueueLaunchScript, "sh", program}, args...)
		program = "unshare"
	}
	argv := slices.Concat(p.options.Enter, []string{program}, args)
	cmd := exec.Command(argv[0], argv[1:]...) //nolint:noctx // Stop ends it
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Dir = p.dir
	cmd.SysProcAttr = killWithParent()
	cmd.Env = append(os.Environ(), "KUBECONFIG="+p.Kubeconfig, "TMPDIR="+p.dir)
	if err := cmd.Start(); err != nil {
		return err
	}
	p.running[name] = cmd
	// Every informer reconnects with a TLS handshake of its own. On a busy machine those time out and are repeated, and the
	// API server exits because it cannot reach itself. So its clients are paused until it is ready.
	for other, client := range p.running { // map order is irrelevant: the iterations are independent
		if name == APIServer && other != name && other != Etcd && client.Process.Signal(syscall.SIGSTOP) == nil {
			defer client.Process.Signal(syscall.SIGCONT) //nolint:errcheck,gocritic // It may have ended.
		}
	}
	return p.awaitReady(ctx, name)
}

// Address is the apiserver's address on loopback.
func (p *Plane) Address() string { return p.addressOf(APIServer) }

func (p *Plane) addressOf(name string) string { return fmt.Sprintf("127.0.0.1:%d", p.ports[name]) }

// File returns the path of a file of the control plane, such as pod.log.
func (p *Plane) File(name string) string { return filepath.Join(p.dir, name) }

func (p *Plane) args(name string) []string {
	localURL := func(name string) string { return "http://" + p.addressOf(name) }
	port := fmt.Sprintf("--secure-port=%d", p.ports[name])
	commonFlags := []string{
		"--kubeconfig=kubeconfig", "--authentication-kubeconfig=kubeconfig", "--authorization-kubeconfig=kubeconfig",
		"--leader-elect=false", "--bind-address=127.0.0.1", port, "--kube-api-qps=2000", "--kube-api-burst=4000",
	}
	switch name {
	case Etcd:
		return []string{
			"--name=lab", "--data-dir=etcd", "--unsafe-no-fsync", "--log-level=warn", "--quota-backend-bytes=8589934592",
			"--listen-client-urls=" + localURL(Etcd), "--advertise-client-urls=" + localURL(Etcd),
			"--listen-peer-urls=" + localURL("peer"), "--initial-advertise-peer-urls=" + localURL("peer"), "--initial-cluster=lab=" + localURL("peer"),
		}
	case APIServer:
		return []string{
			"--etcd-servers=" + localURL(Etcd), "--cert-dir=apiserver", "--bind-address=127.0.0.1", port, "--advertise-address=127.0.0.1",
			"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24", "--allow-privileged=true", "--authorization-mode=RBAC",
			"--token-auth-file=tokens.csv", "--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=sa.key",
			"--service-account-signing-key-file=sa.key", "--kubelet-preferred-address-types=InternalIP",
		}
	case Controller:
		if !p.options.NoKwok { // Simulated nodes send no heartbeats.
			commonFlags = append(commonFlags, "--node-monitor-grace-period=1h")
		}
		return append(commonFlags, "--service-account-private-key-file=sa.key",
			"--root-ca-file=apiserver/apiserver.crt", "--flex-volume-plugin-dir=flex")
	case Kwok:
		return []string{
			"--config=kwok.yaml", "--kubeconfig=kubeconfig", "--manage-nodes-with-label-selector=!real", "--node-ip=127.0.0.1",
			fmt.Sprintf("--node-port=%d", p.ports[Kwok]),
			"--server-address=" + p.addressOf(Kwok),
			"--tls-cert-file=apiserver/apiserver.crt", "--tls-private-key-file=apiserver/apiserver.key",
		}
	case Operators:
		return []string{p.addressOf(Operators), filepath.Join(p.bin, "crds")}
	case Upstream:
		return []string{p.addressOf(Upstream), filepath.Join(p.bin, "upstream-crds")}
	case Kueue:
		return []string{"--config=kueue.yaml", "--feature-gates=VisibilityOnDemand=false"}
	}
	return commonFlags
}

// kueueLaunchScript mounts the apiserver's certificate where Kueue expects its own, and then runs Kueue.
const kueueLaunchScript = `mkdir -p hook && cp apiserver/apiserver.crt hook/tls.crt && cp apiserver/apiserver.key hook/tls.key &&
mount -t tmpfs none /etc && mkdir -p /etc/kueue/metrics && cp -r hook /etc/kueue/metrics/certs && exec "$@"`

// kueueConfig is Kueue's default configuration, with local addresses and no client rate limit.
const kueueConfig = `apiVersion: config.kueue.x-k8s.io/v1beta2
kind: Configuration
health: {healthProbeBindAddress: "127.0.0.1:%d"}
metrics: {bindAddress: "0"}
webhook: {host: 127.0.0.1, port: %d, certDir: hook}
leaderElection: {leaderElect: false}
controller: {groupKindConcurrency: {Pod: 5, Workload.kueue.x-k8s.io: 5}}
internalCertManagement: {enable: false}
clientConnection: {qps: 2000, burst: 4000}
integrations: {frameworks: [pod, batch/job]}
`

// HasKueue reports whether Kueue is built.
func (p *Plane) HasKueue() bool {
	_, err := os.Stat(filepath.Join(p.bin, Kueue))
	return err == nil
}

// InstallKueue creates Kueue's CRDs, and its webhook for the pods of one namespace. Call StartComponent to run Kueue.
func (p *Plane) InstallKueue(ctx context.Context, namespace string) error {
	if err := p.Apply(ctx, os.DirFS(p.bin), "kueue.yaml"); err != nil {
		return err
	}
	for _, kind := range []string{"workloads", "resourceflavors", "clusterqueues", "localqueues"} {
		if err := p.awaitPath(ctx, "/apis/kueue.x-k8s.io/v1beta2/"+kind); err != nil {
			return err
		}
	}
	ca, err := os.ReadFile(p.File("apiserver/apiserver.crt"))
	if err != nil {
		return err
	}
	type object = map[string]any
	createWebhook := func(kind, path string, operations ...string) error {
		return p.Create(ctx, object{
			"apiVersion": "admissionregistration.k8s.io/v1",
			"kind":       kind,
			"metadata":   object{"name": "kueue"},
			"webhooks": []object{{
				"name": "pod.kb.io", "admissionReviewVersions": []string{"v1"}, "sideEffects": "None", "failurePolicy": "Fail",
				"clientConfig":      object{"url": fmt.Sprintf("https://127.0.0.1:%d%s", p.ports[kueueHook], path), "caBundle": ca},
				"namespaceSelector": object{"matchLabels": object{"kubernetes.io/metadata.name": namespace}},
				"rules": []object{{
					"apiGroups":   []string{""},
					"apiVersions": []string{"v1"},
					"operations":  operations,
					"resources":   []string{"pods"},
				}},
			}},
		})
	}
	return errors.Join(createWebhook("MutatingWebhookConfiguration", "/mutate--v1-pod", "CREATE"),
		createWebhook("ValidatingWebhookConfiguration", "/validate--v1-pod", "CREATE", "UPDATE"))
}

// startWait bounds the start of one program, and allows for a busy machine.
const startWait = 5 * time.Minute

const pollInterval = 100 * time.Millisecond

// awaitReady waits until a program's health check passes.
func (p *Plane) awaitReady(ctx context.Context, name string) error {
	url := "https://" + p.addressOf(name) + "/healthz"
	switch name {
	case Etcd:
		url = "http://" + p.addressOf(name) + "/health"
	case APIServer:
		url = "https://" + p.addressOf(name) + "/readyz"
	case Operators, Upstream, Kueue:
		url = "http://" + p.addressOf(name) + "/healthz"
	}
	err := wait.PollUntilContextTimeout(ctx, pollInterval, startWait, true, func(ctx context.Context) (bool, error) {
		resp, err := p.send(ctx, http.MethodGet, url, nil)
		if err == nil {
			resp.Body.Close()
		}
		return err == nil && resp.StatusCode == http.StatusOK, nil
	})
	if err != nil {
		return fmt.Errorf("%s is not ready: %w; its last output:\n%s", name, err, Tail(p.File(name+".log")))
	}
	return nil
}

// Tail returns the end of a log file.
func Tail(file string) string {
	text, _ := os.ReadFile(file) // A missing log is an empty one.
	return LastLines(text, 20)
}

// LastLines returns the last n lines of a text.
func LastLines(text []byte, n int) string {
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	return string(bytes.Join(lines[max(0, len(lines)-n):], []byte("\n")))
}

// StopComponent ends one of the programs by a signal.
func (p *Plane) StopComponent(name string, sig syscall.Signal) {
	if cmd := p.running[name]; cmd != nil {
		cmd.Process.Signal(sig) //nolint:errcheck // it has ended
		cmd.Wait()              //nolint:errcheck // by a signal
		delete(p.running, name)
	}
}

// CPUTime is the processor time that one of the programs has used, or 0 if that is not known.
func (p *Plane) CPUTime(name string) (used time.Duration) {
	if cmd := p.running[name]; cmd != nil {
		used = proc.CPUTime(cmd.Process.Pid)
	}
	return used
}

// Stop ends all programs, in reverse order.
func (p *Plane) Stop() {
	all := []string{Etcd, APIServer, Scheduler, Controller, Kwok, Operators, Upstream, Kueue}
	for _, name := range slices.Backward(all) {
		p.StopComponent(name, syscall.SIGKILL)
	}
	for _, lock := range p.portLocks {
		lock.Close() //nolint:errcheck // never used
	}
}
