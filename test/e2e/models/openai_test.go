package models

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestOpenAI: OpenAI's own clients work as they are with a real server, and real engines of three models on two GPUs.
func TestOpenAI(t *testing.T) {
	hosttest.Long(t)
	engine, file := hosttest.LanguageModel(t)
	python, node := hosttest.OpenAI(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	s := &harness.Server{T: t, Data: filepath.Join(t.TempDir(), "data"), GPUs: "2xH100-80GB"}
	s.Start()
	api := s.Ready(ctx)
	for name, more := range map[string][]string{"small": nil, "other": nil, "embed": {"--embeddings", "--pooling", "mean"}} {
		_, err := api.PutModel(ctx, apitype.ModelSpec{Name: name, Engine: "llama.cpp", Command: append([]string{engine, "-m", file, "--port", "$PORT", "-np", "4"}, more...)})
		harness.Must(t, err)
	}
	token, err := os.ReadFile(filepath.Join(s.Data, "admin.token"))
	harness.Must(t, err)
	for _, client := range [][]string{python, node} {
		out, err := exec.CommandContext(ctx, client[0], append(client[1:], "http://"+s.Addr+"/v1", strings.TrimSpace(string(token)))...).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "200 at once") {
			t.Errorf("%s: %v\n%s", client[0], err, out)
		}
	}
}
