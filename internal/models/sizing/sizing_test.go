package sizing_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

const h100MiB = 81559

// answer is a line of testdata/vllm_kv.jsonl, which testdata/vllm_kv.py fills in.
type answer struct {
	Name          string          `json:"name"`
	Config        json.RawMessage `json:"config"`
	MaxModelLen   int             `json:"max_model_len"`
	KVCacheDtype  string          `json:"kv_cache_dtype"`
	BatchTokens   int             `json:"max_num_batched_tokens"`
	ContextTokens int             `json:"context_tokens"`
	KVBytes       int64           `json:"kv_bytes"`
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func answers(t *testing.T) (all []answer) {
	t.Helper()
	lines, err := os.ReadFile("testdata/vllm_kv.jsonl")
	must(t, err)
	for line := range bytes.Lines(lines) {
		var a answer
		must(t, json.Unmarshal(line, &a))
		all = append(all, a)
	}
	return all
}

func input(t *testing.T, path, command string) sizing.Input {
	t.Helper()
	kind, err := engine.Find(engine.Detect(strings.Fields(command)))
	must(t, err)
	files, err := modelfile.Read(path, "", nil)
	must(t, err)
	return sizing.Input{Kind: kind, Options: kind.Options(strings.Fields(command), nil), Files: files}
}

// withConfig writes a model that has a configuration, and tiny weights.
func withConfig(t *testing.T, config []byte) string {
	t.Helper()
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	must(t, os.WriteFile(filepath.Join(dir, "config.json"), config, 0o600))
	return dir
}

func TestKVCacheMatchesVLLM(t *testing.T) {
	for _, a := range answers(t) {
		in := input(t, withConfig(t, a.Config), fmt.Sprintf("vllm serve m --max-model-len %d --max-num-batched-tokens %d --kv-cache-dtype=%s", a.MaxModelLen, a.BatchTokens, a.KVCacheDtype))
		m := in.Estimate(h100MiB)
		off := float64(m.ContextBytes-a.KVBytes) / float64(max(a.KVBytes, 1))
		t.Logf("%-24s %8.3f GiB, %+.1f %%", a.Name, float64(a.KVBytes)/(1<<30), 100*off)
		switch {
		case in.Files.KV.Unknown != "" || m.ContextTokens != a.ContextTokens || math.Abs(off) > 0.1:
			t.Errorf("%s: got %d bytes for %d tokens (unknown: %q), and vLLM %d for %d", a.Name, m.ContextBytes, m.ContextTokens, in.Files.KV.Unknown, a.KVBytes, a.ContextTokens)
		case m.RequiredKVMiB()<<20 < a.KVBytes:
			t.Errorf("%s: vLLM would refuse to start with %d MiB", a.Name, m.RequiredKVMiB())
		case in.LeastKVMiB()<<20 > a.KVBytes:
			t.Errorf("%s: it could be refused for %d MiB, which it does not need", a.Name, in.LeastKVMiB())
		}
	}
}

func TestLatentCacheIsReplicated(t *testing.T) {
	dir := withConfig(t, []byte(`{"num_hidden_layers": 61, "num_attention_heads": 128, "kv_lora_rank": 512, "qk_rope_head_dim": 64, "max_position_embeddings": 163840}`))
	if one, eight := input(t, dir, "vllm serve m").Estimate(h100MiB), input(t, dir, "vllm serve m -tp 8").Estimate(h100MiB); one.FullContextKVMiB() != eight.FullContextKVMiB() {
		t.Errorf("each of 8 GPUs needs %d MiB, and one GPU %d", eight.FullContextKVMiB(), one.FullContextKVMiB())
	}
}

func TestOptionsChangeMemory(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B())
	gguf := modelfiletest.WriteGGUF(t, filepath.Join(t.TempDir(), "m.gguf"), modelfiletest.Qwen7B())
	for _, c := range []struct {
		path, command string
		weights, kv   float64 // on each GPU, as a share of those without options
	}{
		{dir, "vllm serve m -dp 2", 1, 1},
		{dir, "vllm serve m -tp 2", 0.5, 0.5},
		{dir, "vllm serve m -tp 2 -dp 2", 0.5, 0.5},
		{dir, "vllm serve m -pp 2", 0.5, 0.5},
		{dir, "vllm serve m -tp 8", 0.125, 0.25}, // It has four KV heads.
		{dir, "vllm serve m -q fp8", 0.57, 1},
		{dir, "vllm serve m --kv-cache-dtype fp8", 1, 0.5},
		{dir, "vllm serve m --dtype float32", 2, 2},
		{dir, "vllm serve m --cpu-offload-gb 7.1", 0.5, 1},
		{dir, "sglang serve m --dp-size 2 --quantization fp8", 0.57, 1},
		{gguf, "llama-server -ngl 14", 0.5, 0.5},
		{gguf, "llama-server -ngl 0", 0, 0},
		{gguf, "llama-server -ctk q8_0 -ctv q8_0", 1, 0.53},
	} {
		plain, got := input(t, c.path, strings.Fields(c.command)[0]+" serve m").Estimate(h100MiB), input(t, c.path, c.command).Estimate(h100MiB)
		weights, kv := float64(got.WeightsMiB)/float64(max(got.Devices, 1))/float64(plain.WeightsMiB), float64(got.FullContextKVMiB())/float64(plain.FullContextKVMiB())
		if math.Abs(weights-c.weights) > 0.01 || math.Abs(kv-c.kv) > 0.01 {
			t.Errorf("%s: got %.3f of the weights and %.3f of the KV cache, want %g and %g", c.command, weights, kv, c.weights, c.kv)
		}
	}
}

func TestAutomaticContextFits(t *testing.T) {
	spec := modelfiletest.Qwen14B()
	spec.Context = 1 << 20
	in := input(t, modelfiletest.Write(t, t.TempDir(), spec), "vllm serve m --max-model-len auto")
	if m := in.Estimate(h100MiB); !m.Fits(h100MiB) || m.ContextTokens != 256<<10 || in.LeastKVMiB() != 0 {
		t.Errorf("got %+v", m)
	}
}

func TestEncoderIsSmall(t *testing.T) {
	in := input(t, withConfig(t, []byte(`{"model_type": "bert", "num_hidden_layers": 6, "max_position_embeddings": 512}`)), "vllm serve m")
	if got := in.Estimate(h100MiB).Size(h100MiB, h100MiB); got.AwakeMiB > 3<<10 {
		t.Errorf("got %+v", got)
	}
}
