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
	unittest.Contains(t, "its warning", s.Fit("old").Warnings, "--chat-template FILE")
}

func TestDownloadedRerankerNeedsATemplateOnlyWhenNew(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	def := catalog.Model{}
	def.Source = "Qwen/Qwen3-Reranker-0.6B"
	prepared := &catalog.Prepared{For: def.Inputs(), Spec: apitype.ModelSpec{Engine: "vllm", Command: rerankerCommand(dir)}}
	unittest.Contains(t, "a new one", checkDownloadedTemplate(&def, prepared), "--chat-template FILE")
	def.FromConfig = true
	unittest.Contains(t, "a newly configured one", checkDownloadedTemplate(&def, prepared), "--chat-template FILE")
	stored := def
	stored.Prepared = prepared
	unittest.Equal(t, "a stored one", checkDownloadedTemplate(&stored, prepared), nil)
	stored.ExpirePrepared()
	unittest.Equal(t, "one that is prepared again", checkDownloadedTemplate(&stored, prepared), nil)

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

func TestConfiguredRerankerNeedsItsTemplateOnlyWhenNew(t *testing.T) {
	declares := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	hubtest.WriteFile(t, filepath.Join(declares, "modules.json"), `[{}]`)
	hubtest.WriteFile(t, filepath.Join(declares, "config_sentence_transformers.json"), `{"model_type": "CrossEncoder"}`)
	hubtest.WriteFile(t, filepath.Join(declares, "sentence_bert_config.json"),
		`{"transformer_task": "sequence-classification", "modality_config": {"message": {}}}`)
	plain, o := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()), host(t)
	spec := func(name, dir string, flags ...string) apitype.ModelSpec {
		command := rerankerCommand(dir, flags...)
		command[0] = "true" // It must exist.
		return apitype.ModelSpec{Name: name, Engine: "vllm", GPUs: "1", Command: command}
	}
	old := newStored(spec("old", plain), nil, nil)
	old.FromConfig = true
	must(t, New(o).store.save(t.Context(), old)) // as an earlier release did

	o.ConfigModels = []apitype.ModelSpec{old.ModelSpec, spec("new", plain), spec("declares", declares), commandModel("chat")}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	want := func(what, stored, refused string) {
		t.Helper()
		var names, lacking []string
		for _, def := range s.store.all() {
			names = append(names, def.Name)
		}
		for name, problem := range s.declared().Problems {
			if strings.Contains(problem, "--chat-template FILE") {
				lacking = append(lacking, name)
			}
		}
		unittest.Equal(t, what+": served", strings.Join(names, " "), stored)
		unittest.Equal(t, what+": refused", strings.Join(lacking, " "), refused)
	}
	want("at the start", "chat declares old", "new")
	s.reloader.retryProblems(t.Context())
	want("after a retry", "chat declares old", "new")

	reload := func(changed apitype.ModelSpec) {
		_, _, err := s.reloader.reload(t.Context(), ConfigFile{Models: []apitype.ModelSpec{old.ModelSpec, changed}})
		must(t, err)
	}
	reload(spec("new", plain, "--chat-template", "/t.jinja"))
	want("with the flag", "new old", "")
	reload(spec("new", plain))
	want("without it again", "new old", "new")
	unittest.Contains(t, "what it keeps serving", fmt.Sprint(catalog.Find(s.store.all(), "new").Command), "--chat-template")
}
