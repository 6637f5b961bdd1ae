package modelfile

import (
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

func TestSelect(t *testing.T) {
	const (
		index = "model.safetensors.index.json"
		split = "Q8_0/m-Q8_0-00001-of-00002.gguf Q8_0/m-Q8_0-00002-of-00002.gguf"
		gguf  = split + " MTP/mtp-m-Q8_0.gguf m-BF16.gguf m-F16.gguf m-Q4_K_M.gguf m-UD-Q4_K_M.gguf m-Q6_K_L.gguf imatrix.gguf mmproj-BF16.gguf mmproj-F16.gguf"
		both  = "consolidated.safetensors model-1.safetensors model_mtp.safetensors params.json " + index
		peft  = "adapter_config.json adapter_model.bin adapter_model.safetensors"
	)
	for _, c := range []struct {
		names, variant string
		layout         Layout
		want           string // the files, or after ! a part of the error
	}{
		{"1_Pooling/config.json README.md model.safetensors onnx/model.onnx original/params.json pytorch_model.bin", "", Mistral, "1_Pooling/config.json model.safetensors"},
		{both, "", Transformers, "model-1.safetensors " + index + " model_mtp.safetensors params.json"},
		{both, "", Mistral, "consolidated.safetensors params.json"},
		{"model.safetensors " + index, "", "", "model.safetensors"},
		{gguf, "", "", "m-Q4_K_M.gguf mmproj-F16.gguf"},
		{gguf, "q8_0", "", split + " mmproj-F16.gguf"},
		{gguf, "F16", "", "m-F16.gguf mmproj-F16.gguf"},
		{gguf, "UD-Q4_K_M", "", "m-UD-Q4_K_M.gguf mmproj-F16.gguf"},
		{gguf, "m-BF16.gguf", "", "m-BF16.gguf mmproj-F16.gguf"},
		{gguf, "Q6_K", "", "!m-Q6_K_L.gguf"},
		{"m-q4_k_m-00001-of-00001.gguf m-q4_k_m.gguf", "", "", "m-q4_k_m-00001-of-00001.gguf"},
		{"a-Q8_0.gguf b-Q8_0.gguf", "Q8_0", "", "!gpupool models add org/m:a-Q8_0.gguf"},
		{both, "Q8_0", "", "!leave out :Q8_0"},
		{peft, "", PEFT, "adapter_config.json adapter_model.safetensors"},
		{peft, "", "", "!--adapter org/m"},
		{both, "", PEFT, "!is not a LoRA adapter"},
	} {
		files := map[string]string{}
		for name := range strings.FieldsSeq(c.names) {
			files[name] = `{"weight_map":{"a":"model-1.safetensors","b":"model_mtp.safetensors"}}`
		}
		repo, err := hub.Find(t.Context(), hub.Source{ID: "org/m", Variant: c.variant}, hubtest.Serve(t, hubtest.Repo(files)), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		s, err := Select(t.Context(), repo, c.layout)
		got := strings.Join(slices.Sorted(maps.Keys(s.Files)), " ")
		if text, fails := strings.CutPrefix(c.want, "!"); fails != (err != nil) || fails && !strings.Contains(err.Error(), text) || !fails && got != c.want {
			t.Errorf("%+v: got %s, %v", c, got, err)
		}
	}
}

func TestLocalProjector(t *testing.T) {
	for names, want := range map[string]string{ // The first name is the model.
		"v-Q4_K_M.gguf v-Q8_0.gguf mmproj-F16.gguf":               "mmproj-F16.gguf",
		"Q8_0/v-Q8_0.gguf mmproj-F16.gguf":                        "mmproj-F16.gguf",
		"v-Q8_0.gguf w-Q8_0.gguf mmproj-F16.gguf":                 "",
		"w-Q8_0.gguf v-Q8_0.gguf mmproj-v-f16.gguf mmproj-w.gguf": "mmproj-w.gguf",
		"v-Q8_0.gguf other/mmproj-F16.gguf":                       "",
	} {
		dir := t.TempDir() + "/"
		for name := range strings.FieldsSeq(names) {
			modelfiletest.WriteGGUF(t, dir+name, modelfiletest.Tiny())
		}
		if info, err := Read(dir+strings.Fields(names)[0], "", nil); err != nil || strings.TrimPrefix(info.Projector, dir) != want {
			t.Errorf("%s: got %q, %v", names, info.Projector, err)
		}
	}
}

func TestTaskOfGGUF(t *testing.T) {
	for want, h := range map[Task]ggufHeader{
		Generate:  {},
		Embed:     {metadata: object{".attention.causal": false}},
		EmbedLast: {metadata: object{".pooling_type": 3.0}},
		Rerank:    {metadata: object{".attention.causal": false}, tensors: map[string]tensor{"cls.weight": {shape: []int64{1}}}},
	} {
		if got := h.task(); got != want {
			t.Errorf("%v: got %d, want %d", h.metadata, got, want)
		}
	}
}
