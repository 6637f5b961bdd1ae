package scaleout

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestCommand(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	h := Hook{Command: []string{"sh", "-c", `echo "$GPUPOOL_POOL $GPUPOOL_WAITING $GPUPOOL_GPUS" > "$1"`, "sh", out}}
	if err := h.Request(t.Context(), "main", 12, 3.5); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(out); err != nil || string(got) != "main 12 3.5\n" {
		t.Errorf("the command saw %q, %v", got, err)
	}
}

func TestCommandFails(t *testing.T) {
	for _, x := range []struct {
		command []string
		want    string
	}{
		{[]string{"sh", "-c", "echo no quota; exit 3"}, "command sh: exit status 3; output: no quota"},
		{[]string{"/no/such/program"}, "no such file"},
		{[]string{"sh", "-c", "kill -9 $$"}, "killed"},
	} {
		err := Hook{Command: x.command}.Request(t.Context(), "main", 1, 1)
		if err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%q: got %v, want %q", x.command, err, x.want)
		}
	}
}

// A timeout kills the command and its child, which closes the FIFO that both hold.
func TestCommandTimeout(t *testing.T) {
	hosttest.Long(t)
	fifo := filepath.Join(t.TempDir(), "alive")
	h := Hook{Command: []string{"sh", "-c", `mkfifo "$1"; sleep 600 > "$1" & exec sleep 600 > "$1"`, "sh", fifo}, Timeout: 15 * time.Second}
	ended := make(chan error, 1)
	go func() { ended <- h.Request(t.Context(), "main", 1, 1) }()
	var alive *os.File
	for alive == nil {
		select {
		case err := <-ended:
			t.Fatal("it ended early: ", err)
		default:
			alive, _ = os.Open(fifo) // Once the FIFO exists, this blocks until it has a writer.
		}
	}
	defer alive.Close()
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "longer than 15s") {
		t.Errorf("got %v, want that it took too long", err)
	}
	if _, err := io.ReadAll(alive); err != nil { // This returns when all writers have exited.
		t.Error(err)
	}
}

func TestWebhook(t *testing.T) {
	var method, kind, body string
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		method = r.Method
		kind = r.Header.Get("Content-Type")
		body = string(b)
		if r.URL.Path == "/full" {
			w.WriteHeader(http.StatusConflict)
			_, _ = io.WriteString(w, "no quota")
		}
	}))
	defer srv.Close()
	if err := (Hook{Webhook: srv.URL + "/ok"}).Request(t.Context(), "main", 12, 3.5); err != nil {
		t.Fatal(err)
	}
	if method != "POST" || kind != "application/json" || body != `{"gpus":3.5,"pool":"main","waiting":12}` {
		t.Errorf("the webhook got %s %s %s", method, kind, body)
	}
	err := Hook{Webhook: srv.URL + "/full?key=secret"}.Request(t.Context(), "main", 1, 1)
	if err == nil || !strings.Contains(err.Error(), "409") || !strings.Contains(err.Error(), "no quota") || strings.Contains(err.Error(), "secret") {
		t.Errorf("got %v, want the status and the body, without the address", err)
	}
}

func TestWebhookTimeout(t *testing.T) {
	hang := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.ReadAll(r.Body) // The server notices a disconnect only after the body is read.
		<-r.Context().Done()
	}))
	defer hang.Close()
	err := Hook{Webhook: hang.URL + "?key=secret", Timeout: 50 * time.Millisecond}.Request(t.Context(), "main", 1, 1)
	if err == nil || !strings.Contains(err.Error(), "longer than 50ms") || strings.Contains(err.Error(), "secret") {
		t.Errorf("got %v, want a timeout error without the address", err)
	}
}

// The HTTP client's own errors quote the whole URL.
func TestWebhookErrorOmitsURL(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer srv.Close()
	err := Hook{Webhook: srv.URL + "/secret?key=secret"}.Request(t.Context(), "main", 1, 1)
	if got := fmt.Sprint(err); !strings.Contains(got, srv.Listener.Addr().String()) || strings.Contains(got, "secret") {
		t.Errorf("got %s, want an error with only the host", got)
	}
}

func TestCommandOutputIsTruncated(t *testing.T) {
	end := strings.Repeat("x", maxOutput)
	err := Hook{Command: []string{"sh", "-c", "printf start" + end + "; exit 1"}}.Request(t.Context(), "main", 1, 1)
	if got := fmt.Sprint(err); got != "command sh: exit status 1; output: "+end {
		t.Errorf("got %.60s (%d bytes)", got, len(got))
	}
}
