package modelfile

import (
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

func TestFamily(t *testing.T) {
	base := mustRead(t, modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))
	type spec = modelfiletest.Spec
	config := func(c map[string]any) func(*spec) { return func(s *spec) { s.Config = c } }
	for _, c := range []struct {
		change        func(*spec)
		file, content string
		differs       string // in what; "" for one family
	}{
		{change: config(map[string]any{"_name_or_path": "x", "use_cache": false, "transformers_version": "5", "rope_scaling": nil})},
		{change: func(s *spec) { s.ChatTemplate = "overridden" }, file: "chat_template.jinja", content: modelfiletest.Tiny().ChatTemplate},
		{file: "README.md", content: "a fine-tune"},
		{change: config(map[string]any{"rope_theta": 1e6}), differs: "config.json's rope_theta"},
		{change: config(map[string]any{"quantization_config": map[string]any{"quant_method": "fp8"}}), differs: "quantized"},
		{change: func(s *spec) { s.ChatTemplate = "other" }, differs: "chat template"},
		{change: func(s *spec) { s.Architecture = "Other" }, differs: "architectures differ"},
		{change: func(s *spec) { s.Vocabulary, s.Config = 257, map[string]any{"vocab_size": 256} }, differs: "tensor names, shapes"},
		{file: "tokenizer.json", content: "{}", differs: "tokenizer.json"},
		{file: "modeling.py", content: "pass", differs: "modeling.py"},
		{file: "generation_config.json", content: `{"eos_token_id": 0, "temperature": 0.6}`, differs: "temperature"},
	} {
		s := modelfiletest.Tiny()
		if c.change != nil {
			c.change(&s)
		}
		dir := modelfiletest.Write(t, t.TempDir(), s)
		if c.file != "" {
			put(t, filepath.Join(dir, c.file), c.content)
		}
		other := mustRead(t, dir)
		if same := base.Family == other.Family; base.Family == "" || same != (c.differs == "") {
			t.Errorf("got the families %q and %q for models that differ in %q", base.Family, other.Family, c.differs)
		}
	}
	gguf := mustRead(t, modelfiletest.WriteGGUF(t, filepath.Join(t.TempDir(), "m.gguf"), modelfiletest.Tiny()))
	if gguf.Family != "" {
		t.Error("a GGUF model has a family, although it cannot be reloaded")
	}
}
