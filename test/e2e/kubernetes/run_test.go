package kubernetes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// labCluster is a lab's two servers with shared homes. gpupool runs as root on node1, outside a pod.
type labCluster struct {
	*nodeCluster
	log *harness.Buffer // of the server
}

// TestKubernetesRunOnNodes: on real nodes, gpupool run behaves as it does on one machine.
func TestKubernetesRunOnNodes(t *testing.T) {
	t.Parallel()
	c := newLabCluster(t)
	for _, x := range []struct {
		name string
		run  func(*labCluster)
	}{
		{"bytes and streams", (*labCluster).keepsBytes},
		{"progress bar, Ctrl-C and cancel", (*labCluster).showsProgress},
		{"failures", (*labCluster).reportsFailures},
		{"no shell", (*labCluster).runsWithoutShell},
		{"log rotation", (*labCluster).survivesRotation},
		{"slow reader", (*labCluster).waitsForSlowReader},
		{"stalled reader", (*labCluster).cancelsDespiteStalledReader},
		{"slow reader of exec", (*labCluster).drainsAfterExit},
		{"server restart", (*labCluster).survivesRestart},
		{"streams across a restart", (*labCluster).reportsMergedStreams},
		{"input across a restart", (*labCluster).reportsCutInput},
		{"unread input", (*labCluster).ignoresUnreadInput},
		{"gang", (*labCluster).runsGang},
		{"shared homes", (*labCluster).runsAtHome},
		{"model by source", (*labCluster).servesSource},
		{"adopted pod", (*labCluster).showsAdoptedLogs},
		{"input without an API server", (*labCluster).reportsInputCutByAPIServer},
	} {
		t.Run(x.name, func(t *testing.T) { x.run(&labCluster{c.in(t), c.log}) })
	}
}

func newLabCluster(t *testing.T) *labCluster {
	t.Helper()
	c := &labCluster{newNodeCluster(t, nodetest.Options{Kubelet: "containerLogMaxSize: 1Mi\ncontainerLogMonitorInterval: 3s\n"}), &harness.Buffer{}}
	harness.Must(t, c.Apply(c.ctx, install.Objects, "rights.yaml", "gate.yaml"))
	c.kubectl("-n", "gpupool", "create", "role", "homes", "--verb=create,delete", "--resource=secrets")
	c.kubectl("-n", "gpupool", "create", "rolebinding", "homes", "--role=homes", "--serviceaccount=gpupool:gpupool")
	account, err := c.ServiceAccountKubeconfig(c.ctx, "gpupool", "gpupool")
	harness.Must(t, err)
	kubeconfig, err := os.ReadFile(account)
	harness.Must(t, err)
	harness.Run(exec.CommandContext(c.ctx, "install", harness.Binary(t), c.real.Home)).OK(t)
	c.write("kubeconfig", strings.Replace(string(kubeconfig), "//127.0.0.1:", "//"+nodetest.ControlIP+":", 1))
	c.write("config.yaml", "server: {socket: /run/gpupool.sock, data: /var/lib/gpupool}\n"+
		"kubernetes: {serve: true, kubeconfig: /home/kubeconfig, namespace: gpupool, shared_home: true, image: '"+nodetest.Busybox+"'}\n")
	harness.Must(t, os.Mkdir(filepath.Join(c.real.Home, "daemon"), 0o700))
	harness.Must(t, os.Chown(filepath.Join(c.real.Home, "daemon"), 1, 1))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the server said:\n%s", c.log.String())
		}
	})
	c.startServer()
	return c
}

// write creates a file in /home.
func (c *labCluster) write(name, text string) {
	harness.Must(c.T, os.WriteFile(filepath.Join(c.real.Home, name), []byte(text), 0o644))
}

// startServer starts the server, which ends with its node at the latest.
func (c *labCluster) startServer() {
	cmd := c.real.Nodes[0].Command("sh", "-c", "echo $$ >/run/gpupool.pid; exec /home/gpupool serve --config /home/config.yaml")
	cmd.Stderr = c.log
	harness.Must(c.T, cmd.Start())
	go cmd.Wait() //nolint:errcheck // it is killed
	c.until("the server knows both nodes", func() bool { return strings.Count(c.do("gpus").Stdout, "H100") >= 8 })
}

func (c *labCluster) killServer() {
	harness.Must(c.T, c.real.Nodes[0].Command("sh", "-c", `pid=$(cat /run/gpupool.pid); kill -9 $pid; while kill -0 $pid; do sleep 0.05; done`).Run())
}

// typedBy returns a gpupool command that a user types on node1, in /home/daemon if they are that user (UID 1).
func (c *labCluster) typedBy(uid int, args ...string) *exec.Cmd {
	id, dir := strconv.Itoa(uid), "/"
	if uid == 1 {
		dir = "/home/daemon"
	}
	argv := c.real.Nodes[0].Command("setpriv", "--reuid", id, "--regid", id, "--clear-groups", "env", "--default-signal", "-i", "-C", dir,
		"PATH=/usr/bin:/bin", "HOME="+dir, "MINE=of-daemon", "GPUPOOL_SERVER=unix:/run/gpupool.sock", "/home/gpupool").Args
	cmd := exec.CommandContext(c.ctx, argv[0], append(argv[1:], args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // nsenter does not pass signals on
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

func (c *labCluster) do(args ...string) harness.Result { return harness.Run(c.typedBy(1, args...)) }

// inBusybox is the arguments that run a script in a pod.
func inBusybox(script string, flags ...string) []string {
	return append(append([]string{"run", "--image", nodetest.Busybox}, flags...), "sh", "-c", script)
}

// background is a foreground run that the test watches.
type background struct {
	cmd            *exec.Cmd
	stdout, stderr harness.Buffer
}

func (c *labCluster) begin(args ...string) *background { return c.beginWithInput(nil, args...) }

func (c *labCluster) beginWithInput(in io.Reader, args ...string) *background {
	b := &background{cmd: c.typedBy(1, args...)}
	b.cmd.Stdin, b.cmd.Stdout, b.cmd.Stderr = in, &b.stdout, &b.stderr
	harness.Must(c.T, b.cmd.Start())
	return b
}

func (b *background) wait() harness.Result {
	b.cmd.Wait() //nolint:errcheck // its code is what counts
	return harness.Result{Stdout: b.stdout.String(), Stderr: b.stderr.String(), Code: b.cmd.ProcessState.ExitCode()}
}

// signal signals the gpupool command, which is the child of nsenter.
func (c *labCluster) signal(b *background, sig syscall.Signal) {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", b.cmd.Process.Pid))
	harness.Must(c.T, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(children)))
	harness.Must(c.T, err)
	harness.Must(c.T, syscall.Kill(pid, sig))
}

// submit starts a detached task and returns its ID.
func (c *labCluster) submit(args ...string) string {
	got := c.do(append([]string{"run", "-d"}, args[1:]...)...)
	if got.Code != 0 {
		c.T.Fatalf("%q: %s", args, got)
	}
	return strings.TrimSpace(got.Stdout)
}

// podNamed waits until the pod of the task with a name is running, and returns the pod's name.
func (c *labCluster) podNamed(task string) (pod string) {
	c.until("the pod of "+task+" runs", func() bool {
		list := c.kubectl("-n", "gpupool", "get", "pods", "--field-selector=status.phase=Running", "-o",
			`jsonpath={.items[?(@.metadata.annotations.gpupool\.dev/name=="`+task+`")].metadata.name}`)
		pod = strings.TrimSpace(list)
		return pod != ""
	})
	return pod
}

func (c *labCluster) keepsBytes() {
	data := make([]byte, 3<<20)
	rand.NewChaCha8([32]byte{}).Read(data) //nolint:errcheck // never fails
	data = append([]byte("dos\r\nline\r\n"), data...)
	cmd := c.typedBy(1, inBusybox(`printf 'first\r\n'; echo "warning $(cat /proc/$$/environ | grep -ac a.b=c)" >&2; cat; df -m /dev/shm >&2; exit 3`, "--memory", "300MiB", "-e", "a.b=c")...)
	cmd.Stdin = bytes.NewReader(data)
	got := harness.Run(cmd)
	if got.Code != 3 || got.Stdout != "first\r\n"+string(data) {
		c.T.Errorf("%d bytes came back as %d, with code %d and errors %q", len(data)+7, len(got.Stdout), got.Code, got.Stderr)
	}
	if !regexp.MustCompile(`^warning 1\nFilesystem.*\n\S+ +300 .*/dev/shm\n$`).MatchString(got.Stderr) {
		c.T.Errorf("want only the warning and 300 MiB of /dev/shm on stderr; got %q", got.Stderr)
	}
}

func (c *labCluster) showsProgress() {
	b := c.begin(inBusybox(`printf '\r50%%' >&2; exec sleep 1000`)...)
	c.until("the progress bar is shown", func() bool { return strings.Contains(b.stderr.String(), "\r50%") })
	c.signal(b, syscall.SIGINT)
	if got := b.wait(); got.Code != 130 {
		c.T.Errorf("after Ctrl-C: %s", got)
	}

	id := c.submit(inBusybox(`echo epoch 1; exec sleep 1000`, "--name", "cancelled")...)
	pod := c.podNamed("cancelled")
	c.until("it has written", func() bool { return c.do("logs", id).Stdout == "epoch 1\n" })
	c.do("cancel", "--wait", id)
	c.until("its pod is gone", func() bool { return !strings.Contains(c.kubectl("-n", "gpupool", "get", "pods", "-o", "name"), pod) })
	if got := c.do("logs", id); got.Stdout != "epoch 1\n" {
		c.T.Errorf("the output of a cancelled task: %s", got)
	}
}

func (c *labCluster) reportsFailures() {
	var all sync.WaitGroup
	for _, x := range []struct {
		args   []string
		code   int
		stderr string
	}{
		{[]string{"run", "--image", nodetest.Busybox, "nosuchcmd"}, 127, "nosuchcmd: not found"},
		{inBusybox("exec >&-; sleep 1; echo last words >&2; exit 2"), 2, "last words"},
		{inBusybox("true", "--dir", "/bin/busybox/x"), 0, "not a directory"},
		{[]string{"run", "--image", nodetest.Python, "--memory", "64MiB", "python3", "-c", "'x' * (1 << 30)"}, 137, "for lack of memory"},
		{[]string{"run", "--image", nodetest.MissingImage, "true"}, 125, "ImagePullBackOff"},
	} {
		all.Go(func() {
			if got := c.do(x.args...); got.Code == 0 || x.code != 0 && got.Code != x.code || !strings.Contains(got.Stderr, x.stderr) {
				c.T.Errorf("%q: %s; want code %d and %q", x.args, got, x.code, x.stderr)
			}
		})
	}
	all.Wait()
}

func (c *labCluster) runsWithoutShell() {
	cmd := c.typedBy(1, "run", "--image", nodetest.Distroless, "cat")
	cmd.Stdin = strings.NewReader("piped\n")
	if got := harness.Run(cmd); got.Code != 0 || got.Stdout != "piped\n" || !strings.Contains(got.Stderr, "has no /bin/sh") {
		c.T.Errorf("an image without a shell: %s", got)
	}
	if got := c.do("run", "--image", nodetest.Distroless, "nosuchcmd"); got.Code == 0 || !strings.Contains(got.Stderr, `"nosuchcmd": executable file not found`) {
		c.T.Errorf("a missing command in it: %s", got)
	}
}

// numbered is what seq prints.
func numbered(from, to int) string {
	var b strings.Builder
	for i := from; i <= to; i++ {
		fmt.Fprintln(&b, i)
	}
	return b.String()
}

// awaitFile is a shell command that waits for the test's touch.
func awaitFile(name string) string { return "until [ -e /tmp/" + name + " ]; do sleep 0.1; done; " }

func (c *labCluster) touch(pod, name string) {
	c.kubectl("-n", "gpupool", "exec", pod, "--", "touch", "/tmp/"+name)
}

// awaitRotation waits until the kubelet's current log of a pod no longer has the first line.
func (c *labCluster) awaitRotation(pod string) {
	c.until("the log is rotated", func() bool {
		text, err := c.real.Kubectl("-n", "gpupool", "logs", pod, "--limit-bytes=100").Output()
		return err == nil && !strings.HasPrefix(string(text), "gpupool: attached")
	})
}

func (c *labCluster) survivesRotation() {
	id := c.submit(inBusybox("seq 40000; "+awaitFile("rotated")+"seq 40001 41000", "--name", "rotated")...)
	pod := c.podNamed("rotated")
	c.awaitRotation(pod)
	c.touch(pod, "rotated")
	if got := c.do("logs", "-f", id); got.Stdout != numbered(1, 41000) {
		c.T.Errorf("%d of 41000 lines: %s", strings.Count(got.Stdout, "\n"), got)
	}
}

// waitsForSlowReader writes more than a recording retains to a reader that begins late.
func (c *labCluster) waitsForSlowReader() {
	const size = 150_000_000
	cmd := c.typedBy(1, inBusybox(fmt.Sprint("head -c ", size, " /dev/zero"))...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	harness.Must(c.T, errors.Join(err, cmd.Start()))
	first, _ := io.CopyN(io.Discard, out, 1)
	time.Sleep(10 * time.Second)
	rest, _ := io.Copy(io.Discard, out)
	if err := cmd.Wait(); err != nil || first+rest != size {
		c.T.Errorf("%d of %d bytes arrived: %v\n%s", first+rest, size, err, &stderr)
	}
}

// cancelsDespiteStalledReader checks that a reader cannot keep a stopped task's GPU allocated.
func (c *labCluster) cancelsDespiteStalledReader() {
	cmd := c.typedBy(1, inBusybox("echo $GPUPOOL_TASK; head -c 200000000 /dev/zero; exec sleep 1000")...)
	out, err := cmd.StdoutPipe()
	harness.Must(c.T, errors.Join(err, cmd.Start()))
	var id string
	_, err = fmt.Fscanln(out, &id)
	harness.Must(c.T, err)
	time.Sleep(5 * time.Second) // The buffers between the pod and the reader fill up.
	if got := c.do("cancel", "--wait", id); got.Code != 0 {
		c.T.Error(got)
	}
	_, _ = io.Copy(io.Discard, out)
	if cmd.Wait() == nil {
		c.T.Error("a cancelled run succeeded")
	}
}

// drainsAfterExit reads so slowly that the connection to the pod is still full of output when the command exits.
func (c *labCluster) drainsAfterExit() {
	const size = 40_000_000
	id := c.submit(inBusybox("exec sleep 1000")...)
	defer c.do("cancel", "--wait", id)
	c.until("the task runs", func() bool { return c.do("exec", id, "true").Code == 0 })
	cmd := c.typedBy(1, "exec", id, "head", "-c", fmt.Sprint(size), "/dev/zero")
	out, err := cmd.StdoutPipe()
	harness.Must(c.T, errors.Join(err, cmd.Start()))
	var total int64
	for n := int64(1); n > 0; total += n {
		time.Sleep(100 * time.Millisecond)
		n, _ = io.CopyN(io.Discard, out, 100_000)
	}
	if err := cmd.Wait(); err != nil || total != size {
		c.T.Errorf("%d of %d bytes arrived: %v", total, size, err)
	}
}

func (c *labCluster) survivesRestart() {
	whole := c.begin(inBusybox(`echo tick; echo tick; printf 'half a '; `+awaitFile("down")+"echo line; echo tick; "+awaitFile("up")+"echo tick", "--name", "whole")...)
	gap := c.begin(inBusybox("seq 10; "+awaitFile("down")+"seq 11 40000; "+awaitFile("up")+"echo end", "--name", "gap")...)
	c.until("both have written", func() bool {
		return strings.HasSuffix(whole.stdout.String(), "half a ") && gap.stdout.String() == numbered(1, 10)
	})
	pods := []string{c.podNamed("whole"), c.podNamed("gap")}
	c.killServer()
	for _, pod := range pods {
		c.touch(pod, "down")
	}
	c.awaitRotation(pods[1])
	c.startServer()
	for _, pod := range pods {
		c.touch(pod, "up")
	}
	if got := whole.wait(); !isCorrupt(got) || got.Stdout != "tick\ntick\nhalf a line\ntick\ntick\n" || strings.Contains(got.Stderr, "missing") {
		c.T.Errorf("without a rotation, nothing may be lost or repeated: %s", got)
	}
	if got := gap.wait(); got.Code != 1 || !strings.HasSuffix(got.Stdout, "end\n") || !strings.Contains(got.Stderr, "output may be missing") {
		c.T.Errorf("a gap must be reported: %s", got)
	}
}

// isCorrupt reports whether a run has failed only because its standard output came from the kubelet's log.
func isCorrupt(r harness.Result) bool {
	return r.Code == 1 && strings.Contains(r.Stderr, "may be corrupt")
}

// reportsMergedStreams: after a restart, the output comes from the kubelet's log, which has only one stream.
func (c *labCluster) reportsMergedStreams() {
	first := "echo 1; " + awaitFile("up")
	both := first + `echo warning >&2; printf '2\r\n'`
	runs := map[string]*background{
		"data":  c.begin(inBusybox(both, "--name", "data")...),
		"quiet": c.begin(inBusybox(first, "--name", "quiet")...),
		"fails": c.begin(inBusybox(both+"; exit 3", "--name", "fails")...),
	}
	log := &background{cmd: c.typedBy(1, inBusybox(both, "--name", "log")...)}
	log.cmd.Stdin = strings.NewReader("delivered\n")
	log.cmd.Stdout, log.cmd.Stderr = &log.stdout, &log.stdout // one pipe, as with 2>&1
	harness.Must(c.T, log.cmd.Start())
	runs["log"] = log
	var pods []string
	for name, b := range runs {
		c.until(name+" has written", func() bool { return strings.HasSuffix(b.stdout.String(), "1\n") })
		pods = append(pods, c.podNamed(name))
	}
	c.killServer()
	c.startServer()
	for _, pod := range pods {
		c.touch(pod, "up")
	}
	if got := runs["data"].wait(); !isCorrupt(got) || !strings.Contains(got.Stdout, "warning\n") {
		c.T.Errorf("standard error in standard output must fail the run: %s", got)
	}
	if got := runs["quiet"].wait(); got.Code != 0 || got.Stdout != "1\n" {
		c.T.Errorf("a task that wrote nothing more: %s", got)
	}
	if got := runs["fails"].wait(); got.Code != 3 {
		c.T.Errorf("a task that failed: %s", got)
	}
	if got := log.wait(); got.Code != 0 || !strings.Contains(got.Stdout, "warning\n") {
		c.T.Errorf("with 2>&1: %s", got)
	}
}

// openPipe returns a pipe with some text, whose writer stays open.
func (c *labCluster) openPipe(text string) io.Reader {
	r, w, err := os.Pipe()
	harness.Must(c.T, err)
	c.T.Cleanup(func() { _, _ = r.Close(), w.Close() })
	_, err = w.WriteString(text)
	harness.Must(c.T, err)
	return r
}

// reportsCutInput: when the server's connection to a pod breaks, the runtime closes its stdin, and drops what it has buffered.
func (c *labCluster) reportsCutInput() {
	late := "read -r first; echo $first; " + awaitFile("up") + "echo on; sleep 1; wc -l"
	cases := map[string]struct {
		in     io.Reader
		script string
		isCut  bool
	}{
		"ends-meanwhile": {c.openPipe("1\n"), "cat", true},
		"open":           {c.openPipe("1\n"), late, true},
		"in-transit":     {strings.NewReader(numbered(1, 80_000)), late, true},
		"delivered":      {strings.NewReader(numbered(1, 1000)), late, false},
		"silent":         {c.openPipe(""), "echo 1; " + awaitFile("up"), false}, // as under ssh, or in CI
	}
	runs, pods := map[string]*background{}, map[string]string{}
	for name, x := range cases {
		runs[name] = c.beginWithInput(x.in, inBusybox(x.script, "--name", name)...)
	}
	for name, b := range runs {
		c.until(name+" has written", func() bool { return b.stdout.String() == "1\n" })
		pods[name] = c.podNamed(name)
	}
	c.killServer()
	c.kubectl("-n", "gpupool", "wait", "pod", pods["ends-meanwhile"], "--for=jsonpath={.status.phase}=Succeeded", "--timeout=5m")
	delete(pods, "ends-meanwhile")
	c.startServer()
	for _, pod := range pods {
		c.touch(pod, "up")
	}
	for name, x := range cases {
		got := runs[name].wait()
		if (got.Code != 0 && !isCorrupt(got)) != x.isCut || strings.Contains(got.Stderr, "only part of its input") != x.isCut {
			c.T.Errorf("%s: %s", name, got)
		}
		if name == "delivered" && got.Stdout != "1\non\n999\n" {
			c.T.Errorf("%s: %s", name, got)
		}
	}
}

// reportsInputCutByAPIServer: the program ends as soon as its stream breaks, like one that leaves input unread. Beside it,
// another has no input, and writes to both streams afterwards.
func (c *labCluster) reportsInputCutByAPIServer() {
	data := c.begin(inBusybox("echo 1; "+awaitFile("up")+"echo warning >&2", "--name", "cut-data")...)
	c.until("the other has written", func() bool { return data.stdout.String() == "1\n" })
	pod := c.podNamed("cut-data")
	b := c.beginWithInput(c.openPipe("1\n"), inBusybox("cat")...)
	c.until("it has written", func() bool { return b.stdout.String() == "1\n" })
	c.StopComponent(controlplane.APIServer, syscall.SIGKILL)
	harness.Must(c.T, c.StartComponent(c.ctx, controlplane.APIServer))
	if got := b.wait(); got.Code == 0 || !strings.Contains(got.Stderr, "only part of its input") {
		c.T.Error(got)
	}
	c.touch(pod, "up")
	if got := data.wait(); !isCorrupt(got) || !strings.Contains(got.Stdout, "warning\n") {
		c.T.Errorf("standard error in standard output must fail the run: %s", got)
	}
}

// ignoresUnreadInput: a program may end before its input does.
func (c *labCluster) ignoresUnreadInput() {
	var runs []*background
	for range 8 {
		runs = append(runs, c.beginWithInput(strings.NewReader(strings.Repeat("y\n", 20<<20)), inBusybox("head -n 100000 | wc -l")...))
	}
	for _, b := range runs {
		if got := b.wait(); got.Code != 0 || got.Stdout != "100000\n" {
			c.T.Error(got)
		}
	}
}

// meet makes member 1 send its host and its view of the gang to member 0, which prints them after its own.
const meet = `import os, socket, time
e = os.environ
me = f"{e['RANK']} {e['GPUPOOL_HOST']} {e['MASTER_ADDR']} {e['PET_MASTER_ADDR']} {e['GPUPOOL_PEERS']}"
if e["RANK"] == "0":
    peer, (ip, _) = socket.create_server(("", int(e["MASTER_PORT"]))).accept()
    print(me, peer.makefile().read(), ip)
while e["RANK"] == "1":
    try:
        socket.create_connection((e["MASTER_ADDR"], int(e["MASTER_PORT"]))).sendall(me.encode())
        break
    except ConnectionRefusedError:
        time.sleep(0.1)
`

func (c *labCluster) runsGang() {
	for _, flags := range [][]string{{"--image", nodetest.Python}, nil} {
		got := c.do(append(append([]string{"run", "--members", "2", "--gpus", "4"}, flags...), "python3", "-c", meet)...)
		f := strings.Fields(got.Stdout)
		if got.Code != 0 || len(f) != 11 {
			c.T.Fatalf("%q: %s", flags, got)
		}
		view := fmt.Sprintf("%s %[1]s %[1]s,%s", f[2], f[10])
		if want := fmt.Sprintf("0 %s %s 1 %s %[2]s %[4]s\n", f[1], view, f[6], f[10]); got.Stdout != want || f[1] == f[6] {
			c.T.Errorf("%q: got %q, want %q on two nodes", flags, got.Stdout, want)
		}
	}

	const addresses = "echo $MASTER_ADDR $GPUPOOL_PEERS"
	id := c.submit(inBusybox(addresses+"; exec sleep 1000", "--members", "2")...)
	defer c.do("cancel", "--wait", id)
	c.until("both members have written", func() bool { return c.do("logs", id).Stdout != "" && c.do("logs", id, "--member", "1").Stdout != "" })
	if got, want := c.do("exec", "--member", "1", id, "sh", "-c", addresses), c.do("logs", id).Stdout; got.Stdout != want {
		c.T.Errorf("exec: %s; want the gang's addresses %q", got, want)
	}
}

// whereAmI reports where and as whom it runs, and leaves a file.
const whereAmI = `import os
print("training on", os.environ["GPUPOOL_HOST"], "as", os.getuid(), "in", os.getcwd(), "with", os.environ["MINE"], os.environ["CUDA_VISIBLE_DEVICES"][:9])
open("model", "w").write("weights")
`

func (c *labCluster) runsAtHome() {
	c.write("daemon/train.py", whereAmI)
	const waits = "trap 'echo told; exit 5' USR1; echo $GPUPOOL_HOST $GPUPOOL_TASK; while :; do sleep 0.1; done"
	on, ids := map[string]*background{}, map[string]string{}
	for _, b := range []*background{c.begin("run", "--gpus", "4", "sh", "-c", waits), c.begin("run", "--gpus", "4", "sh", "-c", waits)} {
		c.until("a node is full", func() bool { return strings.HasSuffix(b.stdout.String(), "\n") })
		host, id, _ := strings.Cut(strings.TrimSpace(b.stdout.String()), " ")
		on[host], ids[host] = b, id
	}
	c.signal(on["node2"], syscall.SIGUSR1)
	if got := on["node2"].wait(); got.Code != 5 || !strings.HasSuffix(got.Stdout, "told\n") {
		c.T.Errorf("after a signal: %s", got)
	}
	got := c.do("run", "python3", "train.py")
	c.T.Logf("gpupool run python3 train.py: %s", got)
	if got.Code != 0 || got.Stdout != "training on node2 as 1 in /home/daemon with of-daemon GPU-node2\n" {
		c.T.Errorf("with node1 full: %s", got)
	}
	info, err := os.Stat(filepath.Join(c.real.Home, "daemon", "model"))
	harness.Must(c.T, err)
	if st := info.Sys().(*syscall.Stat_t); st.Uid != 1 { //nolint:forcetypeassert // of this system
		c.T.Errorf("its file belongs to %d", st.Uid)
	}

	id := ids["node1"]
	if strings.Contains(c.kubectl("-n", "gpupool", "get", "pods", "-o", "json"), "of-daemon") {
		c.T.Error("the user's environment is in the pod")
	}
	if got := c.do("exec", id, "sh", "-c", "id -u; echo $MINE; exit 4"); got.Code != 4 || got.Stdout != "1\nof-daemon\n" {
		c.T.Errorf("exec: %s", got)
	}
	if got := harness.Run(c.typedBy(5, "exec", id, "id")); got.Code == 0 || strings.Contains(got.Stdout, "uid=") {
		c.T.Errorf("exec by another user: %s", got)
	}
	c.do("cancel", id)
	on["node1"].wait()
	c.until("no environment is left", func() bool {
		return !strings.Contains(c.kubectl("-n", "gpupool", "get", "secrets", "-o", "json"), `"packed"`)
	})
	if got := harness.Run(c.typedBy(0, "run", "id")); got.Code == 0 || !strings.Contains(got.Stderr, "tasks cannot run as root") {
		c.T.Errorf("run by root: %s", got)
	}
}

func (c *labCluster) showsAdoptedLogs() {
	c.manageNamespace("research")
	c.job("research", "train", 1, 1, "sh", "-c", "echo epoch 1; "+awaitFile("done")+"echo epoch 2")
	admin := func(args ...string) harness.Result { return harness.Run(c.typedBy(0, args...)) }
	var id string
	c.until("the Job runs", func() bool {
		row := regexp.MustCompile(`(?m)^ *(\d+) .*Job/train.* running`).FindStringSubmatch(admin("ps", "--tenant", "research").Stdout)
		if row != nil {
			id = row[1]
		}
		return row != nil
	})
	c.until("logs shows its output", func() bool { return admin("logs", id).Stdout == "epoch 1\n" })
	pod := c.pods("research")[0].Metadata.Name
	if got := admin("exec", id, "true"); got.Code == 0 || !strings.Contains(got.Stderr, "kubectl -n research exec -it "+pod) {
		c.T.Errorf("exec: %s", got)
	}
	c.kubectl("-n", "research", "exec", pod, "--", "touch", "/tmp/done")
	c.until("the Job is complete", func() bool { return c.jobHas("research", "train", "Complete") })
	if got := admin("logs", "-f", id); got.Stdout != "epoch 1\nepoch 2\n" {
		c.T.Errorf("after its end: %s", got)
	}
	c.kubectl("-n", "research", "delete", "job", "train", "--cascade=foreground")
	c.until("logs says where the output went", func() bool { return strings.Contains(admin("logs", id).Stderr, "deleted with its pod") })
}
