package modelfile

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAdapterFitsItsBase(t *testing.T) {
	spec, dir := modelfiletest.Qwen7B(), t.TempDir()
	peft := modelfiletest.WriteAdapter(t, t.TempDir(), spec, 16)
	gguf := modelfiletest.WriteGGUFAdapter(t, filepath.Join(dir, "a.gguf"), spec, 16)
	for _, c := range []struct {
		adapter string
		base    Info
		warning string
	}{
		{peft, Info{}, ""},
		{gguf, Info{}, ""},
		{peft, mustRead(t, modelfiletest.Write(t, filepath.Join(dir, spec.Name), spec)), ""},
		{peft, mustRead(t, modelfiletest.Write(t, filepath.Join(dir, "fine-tune"), spec)), "trained on " + spec.Name},
		{gguf, mustRead(t, modelfiletest.WriteGGUF(t, filepath.Join(dir, "m.gguf"), spec)), ""},
	} {
		got, err := ReadAdapter(c.adapter, c.base)
		if err != nil || got.Rank != 16 || !strings.Contains(got.Warning, c.warning) || (got.Warning == "") != (c.warning == "") {
			t.Errorf("%s on %q: got %+v, %v; want rank 16 and the warning %q", c.adapter, c.base.Path, got, err, c.warning)
		}
	}
}

func TestAdapterForAnotherBase(t *testing.T) {
	tiny, dir := modelfiletest.Tiny(), t.TempDir()
	base := mustRead(t, modelfiletest.Write(t, t.TempDir(), tiny))
	ggufBase := mustRead(t, modelfiletest.WriteGGUF(t, filepath.Join(dir, "m.gguf"), tiny))
	deeper, shallower, wider, qwen := tiny, tiny, tiny, tiny
	deeper.Layers, shallower.Layers, wider.Hidden, qwen.ModelType = 3, 1, 128, "qwen2"
	peft := func(s modelfiletest.Spec) string { return modelfiletest.WriteAdapter(t, t.TempDir(), s, 8) }
	gguf := func(s modelfiletest.Spec) string {
		return modelfiletest.WriteGGUFAdapter(t, filepath.Join(t.TempDir(), "a.gguf"), s, 8)
	}
	configured := func(config string) string {
		dir := peft(tiny)
		put(t, filepath.Join(dir, adapterConfigName), config)
		return dir
	}
	cut := peft(tiny)
	shorten(t, filepath.Join(cut, "adapter_model.safetensors"))
	for _, c := range []struct {
		adapter string
		base    Info
		want    string
	}{
		{peft(deeper), base, "expected 2 layers, got 3"},
		{peft(shallower), base, "expected 2 layers, got 1"},
		{peft(wider), base, "expected the shape [64 64] for self_attn.q_proj in layer 0, got [64 128]"},
		{configured(`{"r": 8, "auto_mapping": {"base_model_class": "Qwen2ForCausalLM"}}`), base, "expected the architecture LlamaForCausalLM"},
		{configured(`{"peft_type": "IA3"}`), Info{}, "expected peft_type LORA"},
		{cut, Info{}, "adapter_model.safetensors: truncated"},
		{base.Path, Info{}, "adapter_config.json: no such file"},
		{peft(tiny), ggufBase, "convert_lora_to_gguf.py"},
		{gguf(tiny), base, "needs a GGUF base"},
		{gguf(qwen), ggufBase, "expected the architecture llama, got qwen2"},
		{gguf(wider), ggufBase, "expected the shape"},
		{gguf(deeper), ggufBase, "expected 2 layers, got 3"},
		{ggufBase.Path, Info{}, "expected a LoRA adapter"},
	} {
		_, err := ReadAdapter(c.adapter, c.base)
		wantError(t, err, c.adapter, c.want)
	}

	partial := peft(shallower)
	put(t, filepath.Join(partial, adapterConfigName), `{"r": 8, "target_modules": ["q_proj", "v_proj"], "layers_to_transform": [0]}`)
	if _, err := ReadAdapter(partial, base); err != nil {
		t.Errorf("an adapter for some of the layers was refused: %v", err)
	}
}

func TestUnusualAdapters(t *testing.T) {
	dir := t.TempDir()
	put(t, filepath.Join(dir, adapterConfigName), `{"r": 8, "use_dora": true}`)
	put(t, filepath.Join(dir, "adapter_model.bin"), "\x80")
	info, err := ReadAdapter(dir, Info{})
	must(t, err)
	unittest.Equal(t, "format", info.Format, PyTorch)
	unittest.Contains(t, "warning", info.Warning, "use_dora")
	_, err = ReadAdapter(filepath.Join(dir, adapterConfigName), Info{})
	wantError(t, err, "got one of its files")

	for header, want := range map[string]string{`{}`: "got none among 0", `{"embed.lora_A": {"dtype": "F16", "shape": [8, 4]}}`: "expected A and B"} {
		put(t, filepath.Join(dir, "adapter_model.safetensors"), littleEndian(t, header))
		_, err = ReadAdapter(dir, Info{})
		wantError(t, err, want)
	}
}
