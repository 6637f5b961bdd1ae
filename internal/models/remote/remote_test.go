package remote

import (
	"encoding/pem"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const testKey = "sk-sk-0123456789abcdef"

func newRemote(url, upstreamName string) *Remote {
	spec := apitype.ModelSpec{Name: "m", URL: url, UpstreamName: upstreamName, Secrets: []string{"KEY"}}
	return New(spec, func([]string) ([]string, error) { return []string{"KEY=\ufeff" + testKey + "\r\n"}, nil }, nil)
}

// However a body is cut into reads, it comes out as strings.ReplaceAll would have it.
func TestMaskOverDrawnReads(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 167))
		var text strings.Builder
		for range rng.IntN(8) {
			text.WriteString([]string{testKey, testKey[:rng.IntN(len(testKey))], "\n", "word"}[rng.IntN(4)])
		}
		var pieces []io.Reader
		for rest := text.String(); rest != ""; {
			n := 1 + rng.IntN(len(rest))
			pieces, rest = append(pieces, strings.NewReader(rest[:n])), rest[n:]
		}
		want := strings.ReplaceAll(text.String(), testKey, strings.Repeat("*", len(testKey)))
		if err := iotest.TestReader(mask(io.NopCloser(io.MultiReader(pieces...)), testKey, false), []byte(want)); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	answer, _ := io.ReadAll(mask(io.NopCloser(strings.NewReader("none of them")), "none", false))
	unittest.Equal(t, "an answer that has a short key by chance", string(answer), "none of them")
}

// It only classifies addresses, and sends nothing.
func TestPrivateAddresses(t *testing.T) {
	for text, want := range map[string]bool{
		"127.0.0.1": true, "::1": true, "10.1.2.3": true, "::ffff:192.168.1.1": true, "fd00::1": true, "100.64.0.1": true,
		"192.0.2.1": false, "2001:db8::1": false, "169.254.1.1": false, "fe80::1": false,
	} {
		unittest.Equal(t, text, isPrivate(netip.MustParseAddr(text)), want)
	}
}

func TestOutlookFollowsTheRequests(t *testing.T) {
	r, start := newRemote("https://host", ""), time.Now()
	h, at := &r.health, func(seconds float64) time.Time { return start.Add(time.Duration(seconds * float64(time.Second))) }
	expect := func(what string, now, wait float64, failing bool) {
		t.Helper()
		o := r.Outlook(at(now))
		unittest.Equal(t, what, fmt.Sprintf("%.1f %v", o.Wait.Seconds(), o.Failing), fmt.Sprintf("%.1f %v", wait, failing))
	}
	expect("before any request", 0, 0.5, false)
	h.sent(at(0), true)
	expect("while a stream has no byte", 8.5, 8.5, false)
	h.answered(at(8.5), at(0), true)
	expect("a minute after a slow one", 68.5, 4.5, false)
	h.sent(at(1000), false)
	expect("while a whole answer is made", 1030, 0.5, false)
	h.answered(at(1030), at(1000), false)
	h.sent(at(1030), true)
	h.sent(at(1031), true)
	h.answered(at(1031.5), at(1031), true)
	expect("while one stream reasons, and a later one has begun", 1060, 0.5, false)

	for range 20 {
		h.failed(at(2000), "down", 0)
	}
	expect("after a burst of failures", 2000.9, 0.5, true)
	expect("a second later", 2001, 0.5, false)
	h.failed(at(2001), "down", 0)
	expect("after the next", 2002.9, 0.5, true)
	h.failed(at(2003), "limited", 20*time.Second)
	h.failed(at(2004), "down", 0)
	expect("within Retry-After", 2022, 0.5, true)
	h.answered(at(2022), at(2021), false)
	expect("after an answer", 2022, 0.5, false)
}

// sendOnce sends a stream's request to a server with that handler, and reads the answer.
func sendOnce(t *testing.T, handler http.HandlerFunc) *Remote {
	server := httptest.NewServer(handler)
	defer server.Close()
	r := newRemote(server.URL, "a")
	resp, _, err := r.Send(t.Context(), Request{Method: http.MethodPost, Path: "/v1/chat/completions", Streams: true})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	return r
}

// OpenRouter, DeepSeek and gpupool send comments while a request waits for its model.
func TestKeepAlivesAreNoAnswer(t *testing.T) {
	const wait = 200 * time.Millisecond
	r := sendOnce(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, ": keep-alive\n\n")
		_ = http.NewResponseController(w).Flush()
		time.Sleep(wait)
		fmt.Fprint(w, "data: {}\n\n")
	})
	if got := r.Outlook(time.Now()).Wait; got < wait {
		t.Errorf("expected a wait of %s or more, got %s", wait, got)
	}
}

// llama.cpp returns 501 for embeddings unless it was started for them, which any caller can ask for.
func TestOnlyFaultsPutARemoteLast(t *testing.T) {
	for status, want := range map[int]bool{400: false, 429: true, 500: true, 501: false, 508: false, 529: true} {
		r := sendOnce(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
		unittest.Equal(t, fmt.Sprint("a failure after ", status), r.Failure() != "", want)
	}
}

// These follow the kinds of servers: llama.cpp and OpenRouter show their lists without a key, Anthropic's has pages and lacks
// aliases, a restricted key of OpenAI's gets 403 for it, and simple servers have none.
func TestCheck(t *testing.T) {
	const list, wrongKey, malformed = `200 {"data":[{"id":"a"},{"id":"b"}]}`, `401 {"error":"bad key"}`, `400 {"error":"no messages"}`
	for name, c := range map[string]struct {
		upstreamName string
		routes       map[string]string
		want         string
	}{
		"an alias":           {"c", map[string]string{"GET /v1/models": list, "GET /v1/models/c": `200 {"id":"c-2027"}`}, ""},
		"its only model":     {"", map[string]string{"GET /v1/models": `200 {"data":[{"id":"a"}]}`}, ""},
		"one of several":     {"", map[string]string{"GET /v1/models": list}, `no model "m"`},
		"a public list":      {"a", map[string]string{"GET /v1/models": list, "POST /v1/chat/completions": wrongKey}, "bad key"},
		"llama.cpp":          {"a", map[string]string{"GET /v1/models": `200 {"data":[{"id":"a","owned_by":"llamacpp"}]}`, "GET /props": wrongKey}, "bad key"},
		"a restricted key":   {"a", map[string]string{"GET /v1/models": "403 {}", "POST /v1/chat/completions": malformed}, ""},
		"a forbidden key":    {"a", map[string]string{"GET /v1/models": "403 {}", "POST /v1/chat/completions": `403 {"error":"region"}`}, "region"},
		"no list":            {"a", map[string]string{"POST /v1/embeddings": malformed}, ""},
		"no list, wrong key": {"a", map[string]string{"POST /v1/messages": wrongKey}, "bad key"},
		"a web page":         {"a", map[string]string{"GET /v1/models": "200 <html>", "POST /v1/chat/completions": "200 <html>"}, "no model API"},
		"an outage":          {"a", map[string]string{"GET /v1/models": "503 later"}, "status 503 later"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			status, answer := http.StatusNotFound, c.routes[r.Method+" "+r.URL.Path]
			_, _ = fmt.Sscan(answer, &status)
			w.WriteHeader(status)
			fmt.Fprint(w, answer[min(len(answer), len("200 ")):])
		}))
		_, err := newRemote(server.URL, c.upstreamName).Check(t.Context())
		unittest.Contains(t, name, err, c.want)
		server.Close()
	}
}

// net/http reads the variables once, so this test runs itself. Its proxy answers for every host, and nothing else is contacted.
func TestProxiesAndCertificates(t *testing.T) {
	if url := os.Getenv("TEST_REMOTE"); url != "" {
		_, err := newRemote(url, "a").Check(t.Context())
		fmt.Println("result:", err)
		return
	}
	list := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"a"}]}`) })
	secure, proxy := httptest.NewUnstartedServer(list), httptest.NewServer(list)
	secure.EnableHTTP2 = true
	secure.StartTLS()
	defer secure.Close()
	defer proxy.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	unittest.Contains(t, "write", os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600), "")
	for _, c := range []struct{ url, variable, want string }{
		{secure.URL, "A=b", "unknown authority"},
		{secure.URL, "SSL_CERT_FILE=" + ca, "result: <nil>"},
		{"http://10.1.2.3", "HTTP_PROXY=" + proxy.URL, "result: <nil>"},
		{"http://192.0.2.1", "HTTP_PROXY=" + proxy.URL, "plain HTTP is only for private addresses"},
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestProxiesAndCertificates$")
		cmd.Env = []string{"TEST_REMOTE=" + c.url, c.variable, "GORACE=atexit_sleep_ms=0"}
		out, _ := cmd.CombinedOutput()
		unittest.Contains(t, c.url+" with "+c.variable, string(out), c.want)
	}
}
