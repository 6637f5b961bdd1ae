package serving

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

	"github.com/gpupool/gpupool/internal/lab/serverproc"
)

func TestLiveCountsBrokenResponsesAsFailed(t *testing.T) {
	const token = `data: {"choices": [{"delta": {"content": "a"}}]}` + "\n\n"
	l := &Live{Models: 3, Rate: 1000, Duration: 10 * time.Millisecond, Objectives: Objectives{TTFT: time.Hour, ITL: time.Hour}, Log: io.Discard}
	requests := len(l.requests())
	for _, c := range []struct {
		body       string
		failed     int
		attainment float64
	}{
		{token + "data: [DONE]\n\n", 0, 1},
		{token, requests, 0},
		{token + `data: {"error": "unloaded"}` + "\n\ndata: [DONE]\n\n", requests, 0},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.body) }))
		t.Cleanup(server.Close)
		api, err := serverproc.Connect(server.URL, "key")
		if err != nil {
			t.Fatal(err)
		}
		got, err := l.measure(t.Context(), api)
		if err != nil || got.Requests != requests || got.Failed != c.failed || got.Attainment != c.attainment {
			t.Errorf("%q: got %+v, %v; want %d of %d failed and attainment %g", c.body, got, err, c.failed, requests, c.attainment)
		}
	}
}

func TestRouterSaysWhyItCannotRun(t *testing.T) {
	for script, want := range map[string]string{
		`echo "usage: server -m MODEL"`:                                            "has no router mode",
		`echo "no libggml"; exit 127`:                                              "no libggml",
		`if [ "$1" = --help ]; then echo --models-max; else echo "bad preset"; fi`: "bad preset",
	} {
		l := &Live{Server: filepath.Join(t.TempDir(), "llama-server"), Model: "small.gguf", Models: 2, GPUs: 1}
		if err := os.WriteFile(l.Server, []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Router(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
