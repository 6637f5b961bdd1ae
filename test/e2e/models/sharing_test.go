package models

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// fixedCache keeps the scheduler from restarting an engine to resize it, however long a test takes.
const fixedCache = "--kv-cache-memory-bytes=8589934592"

// The exact ledgers show that each engine holds memory on the GPUs on which it is booked, and on no other.
func TestWideAndSmallModelsShareGPUs(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 2, vllmTakesAll)
	s.addModel("wide", modelfiletest.Qwen14B(), "--", "--tensor-parallel-size", "2", fixedCache)
	s.addModel("qwen", modelfiletest.Qwen7B(), "--", fixedCache)
	s.addModel("yi", modelfiletest.Yi9B(), "--", fixedCache)
	models := []string{"wide", "qwen", "yi"}
	s.ask(models...)
	s.waitForExactLedgers()

	s.server.StopWith(syscall.SIGKILL)
	s.server.Start()
	s.server.Ready(s.ctx)
	s.waitForExactLedgers()
	s.ask(models...)
	s.wantStarts("", len(models))
	s.wantNoEngineFailures()
	s.waitFor("the use of a KV cache is shown", func() bool { return strings.Contains(s.mustRun("models"), "% used") })
}

// addProbe adds and loads a model whose engine first logs the output of a script. It returns that, and the worker.
func addProbe(t *testing.T, s *harness.Server, name, script string, flags ...string) (output string, worker uint64) {
	t.Helper()
	hosttest.RequirePrograms(t, "/usr/bin/python3")
	script = "echo probe $(" + script + "); exec /usr/bin/python3 -m http.server --bind 127.0.0.1 $PORT"
	s.MustRun(append(append([]string{"models", "add", name, "--health", "none"}, flags...), "--", "/bin/sh", "-c", script)...)
	s.MustRun("models", "load", name)
	harness.Until(t.Context(), t, "the probe has written", func() (found bool) {
		_, output, found = strings.Cut(s.MustRun("models", "logs", name), "probe ")
		return found
	})
	output, _, _ = strings.Cut(output, "\n")
	m, err := s.Ready(t.Context()).Model(t.Context(), name)
	harness.Must(t, err)
	return output, m.Copies[0].Task
}

func serveWithSecret(t *testing.T, defaultUser string) *harness.Server {
	t.Helper()
	config := filepath.Join(t.TempDir(), "config.yaml")
	text := fmt.Sprintf("prewarm_models: false\nprocess: {work_dir: %q, default_user: %q}", t.TempDir(), defaultUser)
	harness.Must(t, os.WriteFile(config, []byte(text), 0o600))
	s := &harness.Server{T: t, Data: t.TempDir(), GPUs: "1xH100-80GB", Flags: []string{"--config", config}, Env: []string{"GPUPOOL_MODELS_HOST_MEMORY=64GiB"}}
	s.Start()
	harness.Must(t, s.Ready(t.Context()).PutSecret(t.Context(), "models", "TOKEN", "open-sesame"))
	return s
}

func TestModelsWithOtherSecretsShareAWorker(t *testing.T) {
	t.Parallel()
	s := serveWithSecret(t, "")
	with, first := addProbe(t, s, "with", "echo ${#TOKEN}", "--secret", "TOKEN")
	without, second := addProbe(t, s, "without", "echo ${#TOKEN}")
	if with != "11" || without != "0" || first != second {
		t.Errorf("the engines got %s and %s bytes of the secret, in the workers %d and %d", with, without, first, second)
	}

	s.MustRun("models", "unload", "with")
	s.MustRun("secrets", "remove", "TOKEN", "--tenant", "models")
	if got := s.Run("models", "load", "with"); got.Code == 0 || !strings.Contains(got.Output(), "TOKEN is not set") {
		t.Errorf("without its secret: %s", got)
	}
	s.MustRun("models", "load", "without")
	harness.Must(t, filepath.WalkDir(s.Data, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if b, _ := os.ReadFile(path); bytes.Contains(b, []byte("open-sesame")) {
				t.Errorf("%s has the secret's value", path)
			}
		}
		return nil
	}))
}

func TestModelsOfTwoUsersShareAWorker(t *testing.T) {
	hosttest.RequireRoot(t, "run engines as other users")
	t.Parallel()
	s := serveWithSecret(t, "54321:54321")
	about, first := addProbe(t, s, "default", "id -u; echo $$", "--secret", "TOKEN")
	uid, pid, _ := strings.Cut(about, " ")
	got, second := addProbe(t, s, "named", "id -un; cat /proc/"+pid+"/environ 2>&1", "--user", "daemon", "--env", "LC_ALL=C")
	if uid != "54321" || !strings.HasPrefix(got, "daemon ") || !strings.HasSuffix(got, "Permission denied") || first != second {
		t.Errorf("the engines say %q and %q, in the workers %d and %d", about, got, first, second)
	}
}

func TestReplicasShareAWideWorker(t *testing.T) {
	t.Parallel()
	const name = "c#-coder"
	s := newModelServer(t, 2, vllmTakesAll)
	s.addModel("wide", modelfiletest.Qwen14B(), "--pinned", "--", "--tensor-parallel-size", "2", fixedCache)
	throttle, open := s.gate("throttle")
	s.addModel(name, modelfiletest.Qwen7B(), "--copies", "2", "--parallel", "1", "--env", "STANDIN_THROTTLE="+throttle, "--", fixedCache)
	s.ask("wide")
	begun := make(chan struct{})
	onToken := sync.OnceFunc(func() { close(begun) })
	wait := s.background(func() error { defer onToken(); return s.api.stream(s.ctx, name, name, throttledTokens, onToken) })
	<-begun
	s.ask(name) // The first replica is full until the gate opens.
	s.waitForExactLedgers()
	list := s.list()
	if copies := list.Data[0].Copies; len(list.GPUs) != 1 || len(copies) != 2 {
		t.Errorf("got %d workers and the replicas %+v", len(list.GPUs), copies)
	}
	open()
	wait()
	s.wantNoEngineFailures()
}
