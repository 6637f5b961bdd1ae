package modelfile

import (
	"encoding/json"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestConfig(t *testing.T) {
	const llama = `"num_hidden_layers": 32, "hidden_size": 4096, "num_attention_heads": 32, "num_key_value_heads": 8`
	for _, c := range []struct {
		name, json string
		kv         int64
		exact      bool
		tokens     int
	}{
		{"Llama 3.1", llama + `, "max_position_embeddings": 131072, "rope_scaling": {"rope_type": "llama3", "factor": 8}`, 128 << 10, true, 131072},
		{"linear RoPE", llama + `, "max_position_embeddings": 4096, "rope_scaling": {"type": "linear", "factor": 4}`, 128 << 10, true, 16384},
		{"YaRN", llama + `, "max_position_embeddings": 40960,
			"rope_parameters": {"rope_type": "yarn", "factor": 4, "original_max_position_embeddings": 32768}`, 128 << 10, true, 131072},
		{"LongRoPE", llama + `, "max_position_embeddings": 131072, "original_max_position_embeddings": 4096,
			"rope_scaling": {"type": "longrope"}`, 128 << 10, true, 4096},
		{"Mistral", llama + `, "max_position_embeddings": 32768, "sliding_window": 4096`, 128 << 10, true, 32768},
		{"Jamba", llama + `, "attn_layer_period": 8`, 16 << 10, true, 0},
		{"an unknown hybrid", llama + `, "mamba_d_ssm": 4096`, 128 << 10, false, 0},
		{"an unknown layer", llama + `, "layer_types": ["holographic"]`, 128 << 10, false, 0},
		{"Nemotron Super", `"num_hidden_layers": 2, "hidden_size": 8192, "num_attention_heads": 64,
			"block_configs": [{"attention": {"n_heads_in_group": 8}}, {"attention": {"no_op": true}}]`, 4 << 10, true, 0},
		{"Gemma 3", `"model_type": "gemma3", "text_config": {` + llama + `, "head_dim": 256, "max_position_embeddings": 131072,
			"rope_scaling": {"rope_type": "linear", "factor": 8}, "layer_types": ["sliding_attention", "full_attention"]}`, 256 << 10, true, 131072},
		{"DeepSeek-V3", `"num_hidden_layers": 61, "num_attention_heads": 128, "kv_lora_rank": 512, "qk_rope_head_dim": 64`, 70272, true, 0},
		{"Falcon", `"num_hidden_layers": 32, "hidden_size": 4544, "num_attention_heads": 71, "multi_query": true`, 8 << 10, true, 0},
		{"GPT-2", `"n_layer": 12, "n_embd": 768, "n_head": 12, "n_positions": 1024`, 36 << 10, true, 1024},
		{"BERT", llama + `, "model_type": "bert", "max_position_embeddings": 512`, 0, true, 512},
		{"overflow", `"n_layer": 2e8, "n_head": 2e8, "head_dim": 2e8, "n_positions": -1`, 0, false, 0},
	} {
		var o object
		must(t, json.Unmarshal([]byte("{"+c.json+"}"), &o))
		cache := newConfig(o).kvCache()
		kv, exact := cache.Bytes(KVSetup{}, 1), cache.Unknown == ""
		if tokens := newConfig(o).contextTokens(); kv != c.kv || exact != c.exact || tokens != c.tokens {
			t.Errorf("%s: got %d bytes (exact: %t) and %d tokens, want %d (%t) and %d", c.name, kv, exact, tokens, c.kv, c.exact, c.tokens)
		}
	}
}

// TestGGUFWindows: llama.cpp keeps all tokens in 10 of Gemma 3 27B's 62 layers, which is 80 KiB a token.
func TestGGUFWindows(t *testing.T) {
	h := ggufHeader{metadata: object{"general.architecture": "gemma3", "gemma3.block_count": 62.0, "gemma3.attention.head_count": 32.0,
		"gemma3.attention.head_count_kv": 16.0, "gemma3.attention.key_length": 128.0, "gemma3.attention.value_length": 128.0, "gemma3.attention.sliding_window": 1024.0}}
	if got, want := h.kvCache().Bytes(KVSetup{}, 128000), int64(128000*80<<10+52*1024*8<<10); got != want {
		t.Errorf("got %d bytes, want %d", got, want)
	}
}

func TestLayerKinds(t *testing.T) {
	for settings, want := range map[string]map[cacheLayer]int64{
		`"global_head_dim": 32`:                                  {{heads: 2, width: 64}: 1},
		`"is_encoder_decoder": true, "max_source_positions": 10`: {{heads: 2, width: 16}: 1, {stateBytes: 640}: 1},
		`"layer_types": ["mamba"], "mamba_n_heads": 2, "mamba_d_head": 3, "mamba_d_state": 5, "mamba_ssm_dtype": "float32"`: {{stateBytes: 120, snapshots: 2}: 1},
	} {
		var o object
		must(t, json.Unmarshal([]byte(`{"n_layer": 1, "n_head": 2, "head_dim": 8, `+settings+"}"), &o))
		unittest.Equal(t, settings, Describe(o).KV.Layers, want)
	}
}

func TestGroupedLayersArePadded(t *testing.T) {
	cache := KVCache{Layers: map[cacheLayer]int64{{heads: 1, width: 1}: 5, {stateBytes: 100, snapshots: 1}: 4}}
	unittest.Equal(t, "plain", cache.Bytes(KVSetup{}, 10), 5*20+4*100)
	unittest.Equal(t, "grouped", cache.Bytes(KVSetup{HybridKVManager: true}, 10), 5*20+5*230)
}

func TestQuantizedTextModel(t *testing.T) {
	for key, want := range map[string]bool{"quantization_config": true, "compression_config": true, "rope_scaling": false} {
		c := newConfig(object{"text_config": map[string]any{key: map[string]any{"quant_method": "compressed-tensors"}}})
		if got := c.quantized(); got != want {
			t.Errorf("with text_config.%s: quantized is %t, want %t", key, got, want)
		}
	}
}
