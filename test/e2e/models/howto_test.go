package models

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestHowTos follows the guide to models and its how-tos, in a home with the files that they name.
func TestHowTos(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "curl")
	const batchSize = 40
	s := newModelServer(t, 2, vllmTakesAll)
	home := s.dir
	modelfiletest.Write(t, filepath.Join(home, "checkpoint-2000"), modelfiletest.Tiny())
	harness.Must(t, os.MkdirAll(filepath.Join(home, "vllm-new", "bin"), 0o755))
	for _, link := range []string{"vllm", "vllm-new/bin/vllm"} {
		harness.Must(t, os.Symlink(s.vllm, filepath.Join(home, link)))
	}
	for name, content := range map[string]string{
		"vllm-new/bin/activate": `export PATH=$HOME/vllm-new/bin:$PATH`,
		"train.sh":              "#!/bin/sh\ntest -n \"$CUDA_VISIBLE_DEVICES\"\n",
		"batch.jsonl":           strings.Repeat(`{"model": "chat", "messages": [{"role": "user", "content": "Hello"}]}`+"\n", batchSize),
	} {
		harness.Must(t, os.WriteFile(filepath.Join(home, name), []byte(content), 0o755))
	}
	mux, repository := http.NewServeMux(), hubtest.Directory(t, s.writeModel("qwen", modelfiletest.Tiny()))
	mux.Handle("/Qwen/Qwen3-8B/", repository)
	mux.Handle("/api/models/Qwen/Qwen3-8B/", repository)
	env := slices.Concat(s.env, hubtest.Serve(t, mux), []string{"HF_HUB_OFFLINE="})

	for _, page := range []string{"docs/models.md", "docs/model-changes.md", "docs/model-recipes.md"} {
		for _, command := range s.server.FollowGuide(page, home, env...) {
			t.Errorf("%s: failed: %s", page, command)
		}
	}
	if answers, _ := filepath.Glob(filepath.Join(home, "batch", "*.answer")); len(answers) != batchSize {
		t.Errorf("the batch got %d answers, want %d", len(answers), batchSize)
	}
}

func TestSelectorHowTo(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "curl")
	s := newModelServer(t, 2, vllmTakesAll)
	s.standInEnv = append(s.standInEnv, "STANDIN_START_TIME=8s") // It must exceed the default patience.
	for i, name := range []string{"big", "small", "new"} {
		s.addModel(name, unrelatedModel(i), "--ttl", "1h") // A TTL keeps it from being prewarmed.
	}
	s.ask("small")
	for _, command := range s.server.FollowGuide("docs/selectors.md", s.dir, s.env...) {
		t.Errorf("failed: %s", command)
	}
}
