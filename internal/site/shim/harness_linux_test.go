package shim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// TestMain lets the test binary stand in for gpupool __shim, and for a task that listens on a port.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) > 1 && os.Args[1] == "__shim":
		os.Exit(Main(os.Args[2:]))
	case len(os.Args) > 1 && os.Args[1] == "__listen":
		os.Exit(report(greetClients()))
	}
	os.Exit(m.Run())
}

func greetClients() error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(l.Addr().(*net.TCPAddr).Port)
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		fmt.Fprint(c, "hello")
		_ = c.Close()
	}
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func expect[T comparable](t *testing.T, name string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %#v, want %#v", name, got, want)
	}
}

// hangTimeout ends a test that hangs. No result depends on it.
const hangTimeout = 2 * time.Minute

func eventually(t *testing.T, condition string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(2 * time.Millisecond) {
		if time.Since(start) > hangTimeout {
			t.Fatalf("timed out waiting until %s", condition)
		}
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
}

// readFile returns "" for a missing file.
func readFile(path string) string {
	b, _ := os.ReadFile(path)
	return string(b)
}

func readAll(t *testing.T, r io.Reader) string {
	t.Helper()
	b, err := io.ReadAll(r)
	must(t, err)
	return string(b)
}

func readLog(t *testing.T, dir protocol.Dir) string {
	t.Helper()
	log, err := tasklog.Open(t.Context(), string(dir), runner.LogOptions{}, func(context.Context) error { return io.EOF })
	must(t, err)
	defer log.Close()
	return readAll(t, log)
}

func shimCommand(args ...string) *exec.Cmd {
	cmd := exec.Command(selfPath(), append([]string{"__shim"}, args...)...)
	cmd.Env = []string{"PATH=/usr/bin:/bin", "GORACE=atexit_sleep_ms=0"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// firstLine runs a command, whatever its exit code. A build with coverage prints warnings on later lines.
func firstLine(cmd *exec.Cmd) string {
	output, _ := cmd.CombinedOutput()
	line, _, _ := strings.Cut(string(output), "\n")
	return line
}

// member plays the server's side of the protocol, against a real shim.
type member struct {
	protocol.Launch
	t   *testing.T
	dir protocol.Dir
	cmd *exec.Cmd
}

func newMember(t *testing.T, script string) *member {
	m := &member{t: t, Launch: protocol.Launch{LogMaxMiB: 1, LogFiles: 2, Secrets: secrets.Store{Dir: t.TempDir()}}}
	m.Spec = runner.Spec{ID: runner.ID{Task: 7, Epoch: 1}, Tenant: "a", Command: []string{"sh", "-c", script}}
	m.dir = protocol.DirOf(t.TempDir(), m.Spec.ID)
	must(t, os.Mkdir(string(m.dir), 0o700))
	return m
}

// start returns once the shim reports that it is ready.
func (m *member) start() *member {
	m.t.Helper()
	ready, shimEnd, err := os.Pipe()
	must(m.t, err, m.dir.WriteVolatile(protocol.FileSpec, m.Launch))
	defer ready.Close()
	m.cmd = shimCommand(string(m.dir))
	m.cmd.ExtraFiles = []*os.File{shimEnd}
	must(m.t, m.cmd.Start(), shimEnd.Close())
	m.t.Cleanup(func() {
		if m.cmd.ProcessState == nil {
			m.stop(0, "")
			m.wait()
		}
	})
	expect(m.t, "readiness", readAll(m.t, ready), protocol.Ready)
	return m
}

func (m *member) stop(grace time.Duration, signal string) {
	m.t.Helper()
	request := protocol.StopRequest{KillAt: time.Now().Add(grace), Signal: signal}
	must(m.t, m.dir.WriteVolatile(protocol.FileStop, request), m.cmd.Process.Signal(syscall.SIGUSR1))
}

// wait reaps the shim, and returns the exit that it recorded.
func (m *member) wait() (exit runner.Exit) {
	m.t.Helper()
	defer time.AfterFunc(hangTimeout, func() { _ = m.cmd.Process.Kill() }).Stop()
	must(m.t, m.cmd.Wait(), m.dir.Read(protocol.FileExit, &exit))
	return exit
}

// expectExit waits for the member. In the output, DIR stands for its directory.
func (m *member) expectExit(code int, output string) {
	m.t.Helper()
	expect(m.t, "exit code", m.wait().Code, code)
	expect(m.t, "output", strings.ReplaceAll(readLog(m.t, m.dir), string(m.dir), "DIR"), output)
}

func (m *member) awaitOutput(text string) *member {
	m.t.Helper()
	eventually(m.t, "the program prints "+text, func() bool { return strings.Contains(readLog(m.t, m.dir), text) })
	return m
}

func (m *member) dial() *net.UnixConn {
	m.t.Helper()
	c, err := m.dir.Dial(m.t.Context())
	must(m.t, err)
	m.t.Cleanup(func() { _ = c.Close() })
	must(m.t, c.SetDeadline(time.Now().Add(hangTimeout)))
	return c
}

// call sends a request. It must not end the program, because the shim could exit before it responds.
func (m *member) call(req protocol.Request) *protocol.Conn {
	m.t.Helper()
	conn, err := protocol.Call(m.dial(), req)
	must(m.t, err)
	m.t.Cleanup(func() { closeAll(conn.Files...) })
	return conn
}

func (m *member) setShell(shell secrets.Shell) {
	m.t.Helper()
	var err error
	m.Spec.ShellEnvName, err = m.Secrets.SaveShell(m.Spec.Tenant, "", shell)
	must(m.t, err)
}

func (m *member) programPID() int {
	m.t.Helper()
	var state protocol.ProgramState
	must(m.t, m.dir.Read(protocol.FileState, &state))
	return state.PID
}

// idle ends a script that waits for signals. wait, unlike a foreground sleep, lets traps run at once.
const idle = "; exec 2>/dev/null; echo up; while :; do sleep 1 & wait $!; done"
