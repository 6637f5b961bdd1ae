package sizing

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

func TestChoose(t *testing.T) {
	in := Input{Files: modelfile.Describe(map[string]any{"num_hidden_layers": 32.0, "num_attention_heads": 32.0, "num_key_value_heads": 8.0,
		"head_dim": 128.0, "max_position_embeddings": 131072.0})} // The full context takes 16 GiB.
	in.Kind, _ = engine.Find("vllm")
	for _, x := range []struct {
		name                  string
		weightsGiB, deviceGiB int64
		gpus, context         int
	}{
		{"the full context leaves room", 15, 80, 1, 0},
		{"the full context would fit, but no sleepers", 15, 37, 1, 81920},
		{"32k tokens need room for only one sleeper", 15, 27, 1, 32768},
		{"a small GPU", 15, 24, 1, 22528},
		{"no context leaves room for a sleeper", 18, 24, 1, 12288},
		{"the weights need two GPUs", 100, 80, 2, 0},
	} {
		in.Files.WeightsMiB = x.weightsGiB << 10
		if r := in.Choose(engine.Recipe{Program: "vllm", Path: "model", GPUs: 1}, x.deviceGiB<<10, 8); r.GPUs != x.gpus || r.ContextTokens != x.context {
			t.Errorf("%s: got %d GPUs and the context %d, want %d and %d", x.name, r.GPUs, r.ContextTokens, x.gpus, x.context)
		}
	}
}

func TestContextIsUsefulOrLeftToTheEngine(t *testing.T) {
	in := Input{Files: modelfile.Describe(map[string]any{"num_hidden_layers": 64.0, "num_attention_heads": 64.0, "num_key_value_heads": 8.0,
		"head_dim": 128.0, "max_position_embeddings": 40960.0})}
	const deviceMiB = 23034
	for _, name := range []string{"vllm", "llama.cpp"} {
		in.Kind, _ = engine.Find(name)
		for in.Files.WeightsMiB = 1000; in.Files.WeightsMiB < 60000; in.Files.WeightsMiB += 250 {
			for _, most := range []int{1, 4} {
				r, served := in.Choose(engine.Recipe{Program: in.Kind.Program, Path: "m", GPUs: 1}, deviceMiB, most), in
				served.Options, served.GPUs = in.Kind.Options(in.Kind.ServeCommand(r), nil), r.GPUs
				m := served.Estimate(deviceMiB)
				kv := m.Size(deviceMiB, cost.Usable(deviceMiB)).KVMiB
				if !m.EngineSizesKVCache(kv) && min(m.Tokens(kv), m.ContextTokens) < 8192 || r.ContextMayNotFit && most == 4 {
					t.Fatalf("%s, %d MiB on %d of %d GPUs: got %d tokens", name, in.Files.WeightsMiB, r.GPUs, most, m.Tokens(kv))
				}
			}
		}
	}
}
