package models

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// Anthropic's SDK, LiteLLM and a web page on another origin work unchanged with the real server and llama.cpp.
func TestModelAPIClients(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.LanguageModel(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	listed := httptest.NewUnstartedServer(nil)
	defer listed.Close()
	config := filepath.Join(t.TempDir(), "config.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, "server: {cors_origins: ['http://%s']}", listed.Listener.Addr()), 0o600))
	s := &harness.Server{T: t, Data: filepath.Join(t.TempDir(), "data"), Flags: []string{"--fake", "2xH100-80GB", "--config", config}}
	s.Start()
	api := s.Ready(ctx)
	command := []string{engine, "-m", weights, "--port", "$PORT", "-np", "1", "-c", "2048"}
	for _, m := range []apitype.ModelSpec{
		{Name: "small chat", Aliases: []string{"claude-haiku"}, Engine: "llama.cpp", Command: slices.Concat(command, []string{"--alias", "to-be-killed"})},
		{Name: "reranker", Engine: "llama.cpp", Command: slices.Concat(command, []string{"--reranking"})},
	} {
		_, err := api.PutModel(ctx, m)
		harness.Must(t, err)
	}

	t.Run("Chromium", func(t *testing.T) { checkPages(ctx, t, s, listed) })
	t.Run("LiteLLM", func(t *testing.T) {
		out, err := exec.CommandContext(ctx, hosttest.SDKPython(t), "../../../testdata/openai/litellm_rerank.py", s.WaitURL(ctx), s.Token()).CombinedOutput()
		t.Logf("%s", out)
		harness.Must(t, err)
	})
	t.Run("Anthropic", func(t *testing.T) {
		cmd := exec.CommandContext(ctx, hosttest.SDKPython(t), "../../../testdata/openai/anthropic_client.py", s.WaitURL(ctx), s.Token())
		cmd.Stderr = t.Output()
		out, err := cmd.StdoutPipe()
		harness.Must(t, err)
		harness.Must(t, cmd.Start())
		for lines := bufio.NewScanner(out); lines.Scan(); {
			t.Log(lines.Text())
			if lines.Text() == "streaming" {
				killEngine(t, s, "to-be-killed")
			}
		}
		harness.Must(t, cmd.Wait())
	})
}

// killEngine kills the server's process that has an argument.
func killEngine(t *testing.T, s *harness.Server, argument string) {
	for _, p := range harness.Processes(s.Data) {
		if slices.Contains(strings.Fields(p.Command), argument) && p.Kill() {
			return
		}
	}
	t.Errorf("no process has the argument %s: %v", argument, harness.Processes(s.Data))
}

// checkPages opens the same page on an origin that the server lists, and then on one that it does not.
func checkPages(ctx context.Context, t *testing.T, s *harness.Server, listed *httptest.Server) {
	hosttest.OpenAI(t)
	browser, err := exec.LookPath("chromium")
	if err != nil {
		browser = "google-chrome"
		hosttest.RequirePrograms(t, browser)
	}
	results := make(chan string, 2)
	baseURL := s.WaitURL(ctx) + "/v1"
	token := s.Token()
	site := func(next string) http.Handler {
		mux := http.NewServeMux()
		mux.Handle("/sdk/", http.StripPrefix("/sdk/", http.FileServer(http.Dir("../../../bin/openai/node_modules/openai"))))
		mux.HandleFunc("/{$}", func(w http.ResponseWriter, r *http.Request) {
			http.ServeFile(w, r, "../../../testdata/openai/page.html")
		})
		mux.HandleFunc("/settings", func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(map[string]string{"baseURL": baseURL, "apiKey": token, "next": next})
		})
		mux.HandleFunc("/result", func(_ http.ResponseWriter, r *http.Request) {
			result, _ := io.ReadAll(r.Body)
			results <- string(result)
		})
		return mux
	}
	unlisted := httptest.NewServer(site(""))
	defer unlisted.Close()
	listed.Config.Handler = site(unlisted.URL)
	listed.Start()

	profile := t.TempDir()
	defer harness.KillAll(t, profile) // Chromium's helper processes outlive it, and write to its profile.
	cmd := exec.CommandContext(ctx, browser, "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server",
		"--disable-background-networking", "--remote-debugging-port=0", "--user-data-dir="+profile, listed.URL)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	harness.Must(t, cmd.Start())
	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	}()
	for _, want := range []string{"streamed: true, models: 3, wrong key: 401, removal: Connection error.", "Connection error."} {
		select {
		case got := <-results:
			t.Log(got)
			if got != want {
				t.Errorf("want %q", want)
			}
		case <-ctx.Done():
			t.Fatal("the page reported nothing")
		}
	}
}

// Each common mistake raises the SDK's error for a bad request or a missing route, names its fix, and is logged.
func TestClientsMistakes(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.LanguageModel(t)
	python := hosttest.SDKPython(t)
	s := harness.Serve(t, "2xH100-80GB")
	command := []string{engine, "-m", weights, "--port", "$PORT", "-np", "1", "-c", "256"}
	s.MustRun(slices.Concat([]string{"models", "add", "chat", "--"}, command)...)
	s.MustRun(slices.Concat([]string{"models", "add", "embedder", "--kind", "embedding", "--"}, command,
		strings.Fields("--embeddings --pooling mean -b 64 -ub 64"))...)
	out, err := exec.CommandContext(t.Context(), python, "../../../testdata/openai/mistakes.py", s.WaitURL(t.Context()), s.Token()).CombinedOutput()
	t.Logf("%s", out)
	harness.Must(t, err)
	harness.Until(t.Context(), t, "the last mistake is logged", func() bool {
		return strings.Contains(s.MustRun("models", "requests", "--failed", "--model", "typo"), "there is no such model")
	})
	if log := s.MustRun("models", "requests", "-o", "csv"); strings.Contains(log, "server_error") || strings.Contains(log, "banana") {
		t.Errorf("a mistake counts against its model, or a prompt is logged:\n%s", log)
	}
}
