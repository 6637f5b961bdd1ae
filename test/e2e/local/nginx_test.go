//go:build linux

package local

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// startNginx runs the real nginx with a location block, and returns its URL. It cannot choose a free port, so it
// listens on a Unix socket behind one.
func startNginx(t *testing.T, s *harness.Server, location string) (url string) {
	const nginx = "/usr/sbin/nginx"
	hosttest.RequirePrograms(t, nginx)
	dir := t.TempDir()
	config := "daemon off; master_process off; pid pid; events {} http { access_log off;"
	for _, module := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += module + "_temp_path temp;"
	}
	socket := filepath.Join(dir, "s")
	config += fmt.Sprintf("server { listen unix:%s; %s }}", socket, strings.ReplaceAll(location, "127.0.0.1:8470", s.Addr))
	harness.Must(t, os.WriteFile(filepath.Join(dir, "conf"), []byte(config), 0o600))
	cmd := exec.CommandContext(t.Context(), nginx, "-p", dir, "-c", "conf", "-e", "stderr")
	cmd.Stderr = &s.Log
	harness.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	url = "http://" + newCutProxy(t, "unix", socket).Addr().String()
	harness.Until(t.Context(), t, "nginx listens", func() bool { return statusOf(url+"/healthz") == http.StatusOK })
	return url
}

func statusOf(url string) int {
	response, err := http.Get(url)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

func TestBehindNginx(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := harness.Serve(t, "1xH100-80GB", "--insecure")
	documented := startNginx(t, s, harness.Recipe(t, "Reverse proxy")[0])
	bare := startNginx(t, s, "location / { proxy_pass http://127.0.0.1:8470; proxy_http_version 1.1; }")
	if a, b := statusOf(documented+"/metrics"), statusOf(bare+"/metrics"); a != http.StatusUnauthorized || b != a {
		t.Errorf("metrics without a token: status %d and %d", a, b)
	}
	s.ClientEnv = []string{"GPUPOOL_SERVER=" + documented, "GPUPOOL_TOKEN=" + s.Token()}
	if got := s.MustRun("run", "echo", "hi") + s.MustRun("open"); !strings.HasPrefix(got, "hi\n"+documented+"/#in=") {
		t.Errorf("run and open print %q", got)
	}
	if got := s.Run("--server", bare, "run", "echo", "hi"); got.Code == 0 || !strings.Contains(got.Stderr, "incomplete") {
		t.Errorf("run without WebSockets: %s", got)
	}

	gate := filepath.Join(t.TempDir(), "gate")
	s.MustRun("run", "-d", "sh", "-c", "seq 2; until [ -e $0 ]; do sleep 0.1; done; echo 3", gate)
	harness.Until(t.Context(), t, "the task has output", func() bool { return s.Run("logs", "3").Stdout == "1\n2\n" })
	resuming, resumed, _ := harness.Capture(s.Command(t.Context(), "logs", "-f", "-n", "1", "3"))
	harness.Must(t, resuming.Start())
	harness.Until(t.Context(), t, "logs -f has output", func() bool { return resumed.String() != "" })
	s.StopWith(syscall.SIGKILL)
	s.Start()
	harness.Must(t, os.WriteFile(gate, nil, 0o600))
	if err := resuming.Wait(); err != nil || resumed.String() != "2\n3\n" {
		t.Errorf("logs -f across a restart: %q, %v", resumed, err)
	}
	s.MustRun("run", "-d", "sh", "-c", "sleep 1; echo plain")
	if got := s.MustRun("--server", bare, "logs", "-f", "4"); got != "plain\n" {
		t.Errorf("logs -f without WebSockets: %q", got)
	}
}

// cutProxy forwards TCP connections until they are cut.
type cutProxy struct {
	net.Listener
	conns sync.Map
}

func newCutProxy(t *testing.T, network, to string) *cutProxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	p := &cutProxy{Listener: l}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for front, err := l.Accept(); err == nil; front, err = l.Accept() {
			go p.forward(front, network, to)
		}
	}()
	return p
}

func (p *cutProxy) forward(front net.Conn, network, to string) {
	defer front.Close()
	back, err := net.Dial(network, to)
	if err != nil {
		return
	}
	p.conns.Store(front, nil)
	go func() {
		defer back.Close()
		_, _ = io.Copy(back, front)
	}()
	_, _ = io.Copy(front, back)
}

func (p *cutProxy) cut() {
	for c := range p.conns.Range {
		if conn, ok := c.(net.Conn); ok {
			_ = conn.Close()
		}
	}
}
