package cluster

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/server/loop"
)

// A follower serves reads and forwards writes once. If it cannot, it responds with 503 and the reason.
func TestForward(t *testing.T) {
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "leader heard "+r.Method+" from "+r.Header.Get(headerForwarded)) //nolint:errcheck // the answer is looked at
	}))
	defer leader.Close()
	local := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "local") }) //nolint:errcheck // as above
	m := New(Config{URL: "http://me", Log: slog.New(slog.DiscardHandler), Handler: func(*loop.Loop) http.Handler { return local }})
	ask := func(method, path string, header ...string) (int, string) {
		t.Helper()
		r := httptest.NewRequest(method, path, http.NoBody)
		for i := 0; i < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		w := httptest.NewRecorder()
		m.ServeHTTP(w, r)
		return w.Code, w.Body.String()
	}
	expect := func(what string, status int, body string, want int, says string) {
		t.Helper()
		if status != want || !strings.Contains(body, says) {
			t.Errorf("%s: got %d %q, want %d and %q", what, status, body, want, says)
		}
	}
	status, body := ask("GET", "/v1/tasks")
	expect("a server that has just started", status, body, http.StatusServiceUnavailable, "just started")
	status, body = ask("GET", "/healthz")
	expect("its health", status, body, http.StatusOK, "ok")

	m.serveAs(t.Context(), nil, newLagTracker(time.Now()))
	status, body = ask("GET", "/v1/tasks")
	expect("a read", status, body, http.StatusOK, "local")
	status, body = ask("POST", "/v1/tasks")
	expect("a write without a leader", status, body, http.StatusServiceUnavailable, "there is no leader")
	m.leaderURL.Store(&leader.URL)
	status, body = ask("POST", "/v1/tasks")
	expect("a write", status, body, http.StatusOK, "leader heard POST from http://me")
	for _, path := range []string{"/v1/tasks/7/attach", "/v1/tasks/7/exec", "/v1/tasks/7/files", "/v1/tasks/7/use", "/v1/leases", "/v1/leases/7"} {
		status, body = ask("GET", path)
		expect(path+", which only the leader knows", status, body, http.StatusOK, "leader heard GET")
	}
	status, body = ask("POST", "/v1/tasks", headerForwarded, "http://other")
	expect("an already forwarded write", status, body, http.StatusServiceUnavailable, "is no longer the leader")
	status, body = ask("POST", "/v1/completions", headerForwarded, "http://other")
	expect("an already forwarded model request", status, body, http.StatusOK, "leader heard POST")
	m.remoteSite.Store(true)
	status, body = ask("POST", "/v1/tasks")
	expect("a remote leader that advertises 127.0.0.1", status, body, http.StatusServiceUnavailable, "journal.advertise")

	m.serveAs(t.Context(), nil, newLagTracker(time.Now().Add(-time.Minute)))
	status, body = ask("GET", "/v1/tasks")
	expect("a read from a follower that is a minute stale", status, body, http.StatusServiceUnavailable, "has had no contact")
}

func TestModelRequestsWaitForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
		m := New(Config{Lease: time.Hour, Log: slog.New(slog.DiscardHandler), Handler: func(*loop.Loop) http.Handler { return echo }})
		m.serveAs(t.Context(), nil, newLagTracker(time.Now()))
		m.leaderURL.Store(new("http://127.0.0.1:99999")) // No dial can succeed.
		time.AfterFunc(holdTimeout+time.Minute, func() { m.serveAs(t.Context(), nil, nil) })
		for _, want := range []string{`"error":{"message":"there is no leader`, "the prompt"} {
			w := httptest.NewRecorder()
			m.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/chat/completions", strings.NewReader("the prompt")))
			if !strings.Contains(w.Body.String(), want) {
				t.Errorf("got %q, want %q", w.Body, want)
			}
		}
	})
}

// closedAtEnd is the body of a request as net/http leaves it once the response has begun: all is read, and it is closed.
type closedAtEnd struct{ *strings.Reader }

func (b closedAtEnd) Read(p []byte) (int, error) {
	if b.Len() == 0 {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.Reader.Read(p)
}

// A leader can answer before the follower's transport has checked that nothing follows the request's body.
func TestFollowerSurvivesAQuickAnswer(t *testing.T) {
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }))
	defer leader.Close()
	m := New(Config{Log: slog.New(slog.DiscardHandler), Handler: func(*loop.Loop) http.Handler { return nil }})
	m.serveAs(t.Context(), nil, newLagTracker(time.Now()))
	m.leaderURL.Store(&leader.URL)
	for _, path := range []string{"/v1/chat/completions", "/v1/tasks"} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, closedAtEnd{strings.NewReader("body")})
		r.ContentLength = int64(len("body"))
		if m.ServeHTTP(w, r); w.Body.String() != "body" {
			t.Errorf("%s: got %d %s", path, w.Code, w.Body)
		}
	}
}
