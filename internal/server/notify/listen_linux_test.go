package notify

import (
	"crypto/rand"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// The test plays systemd's file descriptor store (FDSTORE=1 in sd_notify(3)).
func TestStoredSocketOutlivesItsListener(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "@"+rand.Text())
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: os.Getenv("NOTIFY_SOCKET")})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = l.Close(), systemd.SetDeadline(time.Now().Add(time.Minute))
	text := make([]byte, 100)
	if n, _, _, _, err := systemd.ReadMsgUnix(text, make([]byte, syscall.CmsgSpace(4))); err != nil || string(text[:n]) != "FDSTORE=1" {
		t.Fatalf("got %q: %v", text, err)
	}
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}

func TestChildrenAreNotToldOfPassedSockets(t *testing.T) {
	t.Setenv("LISTEN_FDS", "1")
	t.Setenv("LISTEN_PID", "0")
	l, err := ListenUnstored(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if count := os.Getenv("LISTEN_FDS"); count != "" {
		t.Errorf("they inherit LISTEN_FDS=%s", count)
	}
}
