package local

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/test/harness"
)

// TestUnderSystemd starts the server with the unit's environment, and receives its sd_notify messages.
func TestUnderSystemd(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "s") //nolint:usetesting // a short one: paths of sockets end after 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) }) //nolint:errcheck // a temporary folder
	socket := filepath.Join(dir, "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	token := "gpa_" + strings.Repeat("t", 40)
	if err := os.WriteFile(filepath.Join(dir, "admin.token"), []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &harness.Server{T: t, Data: t.TempDir(), GPUs: "1xH100-80GB", Env: []string{"NOTIFY_SOCKET=" + socket, "WATCHDOG_USEC=100000", "CREDENTIALS_DIRECTORY=" + dir}}
	s.Start()

	awaitNotification := func(want string) string {
		t.Helper()
		b := make([]byte, 512)
		l.SetReadDeadline(time.Now().Add(2 * time.Minute)) //nolint:errcheck // then the read says so
		for {
			n, err := l.Read(b)
			if err != nil {
				t.Fatalf("systemd received no %s: %v\n%s", want, err, s.Log.String())
			}
			if message := string(b[:n]); strings.HasPrefix(message, want) {
				return message
			}
		}
	}
	status := awaitNotification("READY=1")
	_, url, _ := strings.Cut(status, "STATUS=serving on ")
	for range 3 {
		awaitNotification("WATCHDOG=1")
	}

	c, err := client.New(url, token)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := c.Whoami(ctx); err != nil {
		t.Errorf("the systemd credential is not accepted as the admin token: %v", err)
	}
	if _, err := os.Stat(filepath.Join(s.Data, "admin.token")); !os.IsNotExist(err) {
		t.Error("the systemd credential was written to disk")
	}

	s.Signal(syscall.SIGTERM)
	awaitNotification("STOPPING=1")
}
