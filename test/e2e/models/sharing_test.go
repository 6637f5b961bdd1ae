package models

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// addProbe adds and loads a model whose engine first logs the output of a script. It returns that, and the worker.
func addProbe(t *testing.T, s *harness.Server, name, script string, flags ...string) (output string, worker uint64) {
	t.Helper()
	hosttest.Programs(t, "/usr/bin/python3")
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
	hosttest.Root(t, "running engines as other users")
	t.Parallel()
	s := serveWithSecret(t, "54321:54321")
	about, first := addProbe(t, s, "default", "id -u; echo $$", "--secret", "TOKEN")
	uid, pid, _ := strings.Cut(about, " ")
	got, second := addProbe(t, s, "named", "id -un; cat /proc/"+pid+"/environ 2>&1", "--user", "daemon", "--env", "LC_ALL=C")
	if uid != "54321" || !strings.HasPrefix(got, "daemon ") || !strings.HasSuffix(got, "Permission denied") || first != second {
		t.Errorf("the engines say %q and %q, in the workers %d and %d", about, got, first, second)
	}
}
