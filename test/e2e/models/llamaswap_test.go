package models

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/loadtest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestLlamaSwapImport imports three styles of configuration, and gets answers from llama.cpp's real server
// under the names that llama-swap's clients use. It then load tests one of the models.
func TestLlamaSwapImport(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.LanguageModel(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	home := t.TempDir()
	harness.Must(t, os.CopyFS(home, os.DirFS("../../../internal/cli/llamaswap/testdata")))
	harness.Must(t, os.Mkdir(filepath.Join(home, "models"), 0o755))
	harness.Must(t, os.Symlink(engine, filepath.Join(home, "llama-server")))
	harness.Must(t, os.Symlink(weights, filepath.Join(home, "models", "small.gguf")))

	s := &harness.Server{T: t, Data: filepath.Join(t.TempDir(), "data"), GPUs: "4xH100-80GB"}
	s.Start()
	s.ClientEnv = []string{"LLAMA_HOME=" + home}
	api := s.Ready(ctx)
	for _, file := range []string{"fixed-ports.yaml", "macros.yaml", "anchors.yaml"} {
		t.Logf("%s:\n%s", file, s.MustRun("models", "import", filepath.Join(home, file)))
	}

	// Each request asks for three tokens. The filters of the assistant override that.
	for _, c := range []struct {
		name   string
		tokens int
	}{{"gpt-4o-mini", 3}, {"Small Coder", 3}, {"assistant", 4}, {"assistant:brief", 2}, {"assistant:long", 7}, {"org/writer:q4", 3}, {"auto", 3}} {
		body, err := api.ChatCompletion(ctx, map[string]any{"model": c.name, "max_tokens": 3, "ignore_eos": true, "temperature": 0,
			"messages": []map[string]string{{"role": "user", "content": "What is the capital of France?"}}})
		if err != nil {
			t.Fatalf("%s: %v\n%s", c.name, err, s.MustRun("models"))
		}
		var answer struct {
			Choices []struct{ Message struct{ Content string } }
			Usage   struct {
				Tokens int `json:"completion_tokens"`
			}
		}
		harness.Must(t, json.NewDecoder(body).Decode(&answer))
		harness.Must(t, body.Close())
		t.Logf("%s answered %+v", c.name, answer)
		if answer.Usage.Tokens != c.tokens || len(answer.Choices) != 1 {
			t.Errorf("%s: want an answer of %d tokens", c.name, c.tokens)
		}
	}

	var load loadtest.ModelResult
	harness.Must(t, json.Unmarshal([]byte(s.MustRun("loadtest", "--model", "chat", "--scenario", "offline", "--clients", "2", "--queries", "4",
		"--duration", "1ms", "--prompt-tokens", "8", "--output-tokens", "5", "-o", "json")), &load))
	if !load.Verdict.Valid || load.Queries != 4 || load.OutputTokens != 5 || load.PromptTokens < 8 || load.TTFT.Min <= 0 {
		t.Errorf("the load test: %+v", load)
	}
}
