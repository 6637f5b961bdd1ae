package hub_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const weights = "the weights of a small model"

// mockHub answers as huggingface_hub expects: HfApi.model_info and list_repo_tree, and hf_raise_for_status in
// utils/_http.py for missing and gated models. send decides what a download of the weights gets.
func mockHub(t *testing.T, size int64, send http.HandlerFunc) []string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "/typo/"):
			w.WriteHeader(http.StatusUnauthorized)
		case strings.HasSuffix(r.URL.Path, "/revision/main"):
			fmt.Fprintf(w, `{"sha":"%040d"}`, 1)
		case strings.Contains(r.URL.Path, "/tree/") && !r.URL.Query().Has("cursor"):
			w.Header().Set("Link", `<http://`+r.Host+r.URL.Path+`?recursive=true&cursor=2>; rel="next"`)
			fmt.Fprint(w, `[{"type":"directory","path":"sub"}]`)
		case strings.Contains(r.URL.Path, "/tree/"):
			name := "sub/model.safetensors"
			if strings.Contains(r.URL.Path, "/escape/") {
				name = "../model.safetensors"
			}
			fmt.Fprintf(w, `[{"type":"file","path":%q,"size":%d,"lfs":{"oid":"%x"}}]`, name, size, sha256.Sum256([]byte(weights)))
		case strings.Contains(r.URL.Path, "/gated/") && r.Header.Get("Authorization") != "Bearer secret":
			w.Header().Set("X-Error-Code", "GatedRepo")
			w.WriteHeader(http.StatusUnauthorized)
		default:
			send(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return []string{"HF_ENDPOINT=" + server.URL, "HF_HOME=" + t.TempDir()}
}

func sendText(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(text))
	}
}

func download(t *testing.T, id string, env []string) (string, error) {
	t.Helper()
	repo, err := hub.Find(t.Context(), hub.Source{ID: id}, env, io.Discard)
	if err != nil {
		return "", err
	}
	return repo.Download(t.Context(), repo.Files, hub.Cache(env), io.Discard)
}

func TestDownloadResumes(t *testing.T) {
	var requests atomic.Int64
	env := mockHub(t, int64(len(weights)), func(w http.ResponseWriter, r *http.Request) {
		switch n := requests.Add(1); {
		case n == 1:
			fmt.Fprint(w, weights[:5])
		case n == 2:
			w.WriteHeader(http.StatusForbidden)
		case r.Header.Get("Range") == "bytes=5-":
			sendText(weights)(w, r)
		}
	})
	if _, err := download(t, "org/gated", append(env, "HF_TOKEN=secret")); err == nil || !strings.Contains(err.Error(), "403") {
		t.Fatalf("got %v", err)
	}
	for range 2 {
		dir, err := download(t, "org/gated", append(env, "HF_TOKEN=secret"))
		if got, _ := os.ReadFile(filepath.Join(dir, "sub", "model.safetensors")); err != nil || string(got) != weights || requests.Load() != 3 {
			t.Fatalf("got %q and %v after %d requests", got, err, requests.Load())
		}
	}
}

func TestErrorsSayWhatToDo(t *testing.T) {
	for _, c := range []struct {
		id, text, env string
		size          int64
		want          string
	}{
		{"org/typo", weights, "", 28, "check the spelling"},
		{"org/gated", weights, "", 28, "accept its terms"},
		{"org/escape", weights, "", 28, "expected a relative name"},
		{"org/m", strings.ToUpper(weights), "", 28, "arrived damaged"},
		{"org/m", weights, "", 1 << 60, "set HF_HOME to a directory on another disk"},
		{"org/m", weights, "HF_HUB_OFFLINE=1", 28, "HF_HUB_OFFLINE is set"},
	} {
		env := append(mockHub(t, c.size, sendText(c.text)), c.env)
		_, err := download(t, c.id, env)
		if err == nil || !strings.Contains(err.Error(), c.want) || errors.Is(err, hub.ErrUnreachable) != (c.env != "") {
			t.Errorf("got %v, want %q", err, c.want)
		}
		if left, _ := filepath.Glob(filepath.Join(hub.Cache(env), "*", "refs", "*")); len(left) > 0 {
			t.Errorf("%s: the cache has the model: %v", c.want, left)
		}
	}
}

func TestInheritedHasNoToken(t *testing.T) {
	got := hub.Inherited([]string{"HF_HOME=/big", "HF_TOKEN=x", "HF_HUB_TOKEN=x", "HF_HUB_OFFLINE=1", "HF_ENDPOINT=", "PATH=/bin"})
	if want := []string{"HF_HOME=/big", "HF_HUB_OFFLINE=1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestParseSource(t *testing.T) {
	for text, want := range map[string]string{
		"o/m":                "{o/m  }",
		"hf.co/o/m:latest":   "{o/m  }",
		"o/m@v1.0:Q8_0":      "{o/m v1.0 Q8_0}",
		"o/m:Q8_0@v1":        "{o/m v1 Q8_0}",
		"hf://o/m@refs/pr/3": "{o/m refs/pr/3 }",
		"o/m@release/2":      "{o/m release/2 }",
		"http://mirror/o/m/": "{o/m  }",
		"https://huggingface.co/o/m/tree/refs%2Fpr%2F3":                      "{o/m refs/pr/3 }",
		"https://huggingface.co/o/m/blob/main/config.json":                   "{o/m main }",
		"https://huggingface.co/o/m/resolve/main/a/b%20c.gguf?download=true": "{o/m main a/b c.gguf}",
		"qwen3:8b": "", "https://example.org/o/m": "", "o/m@a%2F..%2F..": "", "./o/m": "", "venv/bin/vllm": "",
	} {
		if got, ok := hub.ParseSource(text, []string{"HF_ENDPOINT=http://mirror/"}); ok != (want != "") || ok && fmt.Sprintf("{%s %s %s}", got.ID, got.Revision, got.Variant) != want {
			t.Errorf("%s: got %v, %t", text, got, ok)
		}
	}
}

// A wrong resumption would be hidden by the second download that follows a bad checksum, so the requests are counted.
func TestDownloadResumesIfRangeIsIgnored(t *testing.T) {
	var requests atomic.Int64
	env := mockHub(t, int64(len(weights)), func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		fmt.Fprint(w, weights)
	})
	repo, err := hub.Find(t.Context(), hub.Source{ID: "org/m"}, env, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "weights")
	unittest.Contains(t, "WriteFile", os.WriteFile(file+".incomplete", []byte(weights[:5]), 0o600), "")
	unittest.Contains(t, "Fetch", hub.Fetch(t.Context(), "org/m", env, repo.Files[0], file), "")
	got, err := os.ReadFile(file)
	if err != nil || string(got) != weights || requests.Load() != 1 {
		t.Errorf("got %q and %v after %d requests", got, err, requests.Load())
	}
}

// cancelOnWrite is a log that ends a download at its first message.
type cancelOnWrite struct {
	text   string
	cancel context.CancelFunc
}

func (c *cancelOnWrite) Write(b []byte) (int, error) {
	c.text = string(b)
	c.cancel()
	return len(b), nil
}

func TestRateLimitSetsThePause(t *testing.T) {
	env := hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Ratelimit", `"api";r=0;t=42`)
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	log := &cancelOnWrite{cancel: cancel}
	_, err := hub.Find(ctx, hub.Source{ID: "org/m"}, env, log)
	unittest.Equal(t, "error", err, context.Canceled)
	unittest.Contains(t, "log", log.text, "trying again in 42s")
}

func TestInvalidCommitIsRefused(t *testing.T) {
	env := hubtest.Serve(t, sendText(`{"sha": "../x"}`))
	_, err := download(t, "org/m", env)
	unittest.Contains(t, "error", err, "expected a commit")
}

func TestCacheExpandsHome(t *testing.T) {
	unittest.Equal(t, "cache", hub.Cache([]string{"HOME=/h", "HF_HOME=~/hf"}), "/h/hf/hub")
}
