package serving

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// rerankerCommand is what an original Qwen3-Reranker gets.
func rerankerCommand(path string, flags ...string) []string {
	kind, _ := engine.Find("vllm")
	files := modelfile.Info{Task: modelfile.Rerank, Architecture: "Qwen3ForCausalLM"}
	return kind.ServeCommand(engine.Recipe{Program: "vllm", Path: path, Name: "m", Files: files, Flags: flags})
}

func TestRerankerWithoutItsTemplateIsRefused(t *testing.T) {
	o := host(t)
	o.Remote, o.DefaultPool, o.Programs = true, "main", &inProcessPods{}
	s := New(o)
	without := apitype.ModelSpec{Name: "m", Command: rerankerCommand("/m")}
	with := apitype.ModelSpec{Name: "m", Command: rerankerCommand("/m", "--chat-template", "/t.jinja")}
	unittest.Contains(t, "a dry run", s.Check(t.Context(), without, nil), "--chat-template FILE")
	unittest.Contains(t, "add", s.Put(t.Context(), without, nil), "--chat-template FILE")
	unittest.Equal(t, "add with a template", s.Put(t.Context(), with, nil), nil)
	unittest.Contains(t, "set", s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"command"}, Spec: without}, nil), "--chat-template FILE")

	without.Name = "old"
	unittest.Equal(t, "as an earlier release stored it", s.store.save(t.Context(), newStored(without, nil, nil)), nil)
	unittest.Equal(t, "restart", s.Restart(t.Context(), "old"), nil)
	unittest.Contains(t, "its warning", fmt.Sprint(s.resolver.propose(nil, s.store.all()).models["old"].templateWarnings()), "--chat-template FILE")
}

func TestDownloadedRerankerNeedsATemplateOnlyWhenNew(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	def := catalog.Model{}
	def.Source = "Qwen/Qwen3-Reranker-0.6B"
	prepared := &catalog.Prepared{For: def.Inputs(), Spec: apitype.ModelSpec{Engine: "vllm", Command: rerankerCommand(dir)}}
	unittest.Contains(t, "a new one", checkDownloadedTemplate(&def, prepared), "--chat-template FILE")
	stored := def
	stored.Prepared = prepared
	unittest.Equal(t, "a stored one", checkDownloadedTemplate(&stored, prepared), nil)

	config := `{"transformer_task": "sequence-classification", "modality_config": {"message": {}}}`
	hubtest.WriteFile(t, filepath.Join(dir, "modules.json"), `[{}]`)
	hubtest.WriteFile(t, filepath.Join(dir, "config_sentence_transformers.json"), `{"model_type": "CrossEncoder"}`)
	for text, isRefused := range map[string]bool{config: false, strings.Replace(config, "message", "text", 1): true} {
		hubtest.WriteFile(t, filepath.Join(dir, "sentence_bert_config.json"), text)
		var err error
		prepared.Files, err = modelfile.Read(dir, "", nil)
		unittest.Equal(t, "reading its files", err, nil)
		unittest.Equal(t, text, checkDownloadedTemplate(&def, prepared) != nil, isRefused)
	}
}
