// Package modelfiletest writes models and LoRA adapters for tests. The files have real headers and real sizes, but are
// sparse, so a model of 28 GiB takes milliseconds and no disk space.
package modelfiletest

import (
	"fmt"
	"strings"
)

// Spec is a decoder with the layout of Llama. Change a field to get a model of another family.
type Spec struct {
	Name         string // its Hugging Face id
	Architecture string
	ModelType    string

	Layers, Hidden, Intermediate, Heads, KVHeads, HeadDim, Vocabulary, Context int64

	Dtype        string // "bfloat16", "float16" or "float32"
	ChatTemplate string
	Config       map[string]any // added to config.json
}

const chatML = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}<|im_start|>assistant\n"

// Qwen7B is Qwen2.5-7B: 14,526 MiB of weights and 56 KiB of KV cache for each token.
func Qwen7B() Spec {
	return Spec{
		Name:         "Qwen/Qwen2.5-7B-Instruct",
		Architecture: "Qwen2ForCausalLM",
		ModelType:    "qwen2",
		Dtype:        "bfloat16",
		ChatTemplate: chatML,
		Layers:       28,
		Hidden:       3584,
		Intermediate: 18944,
		Heads:        28,
		KVHeads:      4,
		HeadDim:      128,
		Vocabulary:   152064,
		Context:      32768,
		Config:       map[string]any{"sliding_window": 131072, "use_sliding_window": false},
	}
}

// Yi9B is Yi-1.5-9B: 16,841 MiB of weights and 96 KiB of KV cache for each token.
func Yi9B() Spec {
	return Spec{
		Name:         "01-ai/Yi-1.5-9B-Chat",
		Architecture: "LlamaForCausalLM",
		ModelType:    "llama",
		Dtype:        "bfloat16",
		ChatTemplate: chatML,
		Layers:       48,
		Hidden:       4096,
		Intermediate: 11008,
		Heads:        32,
		KVHeads:      4,
		HeadDim:      128,
		Vocabulary:   64000,
		Context:      4096,
	}
}

// Llama13B is Llama-2-13B: 24,826 MiB of weights and 800 KiB of KV cache for each token.
func Llama13B() Spec {
	return Spec{
		Name:         "meta-llama/Llama-2-13b-chat-hf",
		Architecture: "LlamaForCausalLM",
		ModelType:    "llama",
		Dtype:        "float16",
		ChatTemplate: "{% for m in messages %}[INST] {{ m.content }} [/INST]{% endfor %}",

		Layers:       40,
		Hidden:       5120,
		Intermediate: 13824,
		Heads:        40,
		KVHeads:      40,
		HeadDim:      128,
		Vocabulary:   32000,
		Context:      4096,
	}
}

// Qwen14B is Qwen3-14B: 28,169 MiB of weights and 160 KiB of KV cache for each token.
func Qwen14B() Spec {
	return Spec{
		Name:         "Qwen/Qwen3-14B",
		Architecture: "Qwen3ForCausalLM",
		ModelType:    "qwen3",
		Dtype:        "bfloat16",
		ChatTemplate: chatML,
		Layers:       40,
		Hidden:       5120,
		Intermediate: 17408,
		Heads:        40,
		KVHeads:      8,
		HeadDim:      128,
		Vocabulary:   151936,
		Context:      40960,
	}
}

// Tiny has less than 1 MiB of weights and 256 bytes of KV cache for each token.
func Tiny() Spec {
	return Spec{
		Name:         "example/tiny",
		Architecture: "LlamaForCausalLM",
		ModelType:    "llama",
		Dtype:        "bfloat16",
		ChatTemplate: chatML,
		Layers:       2,
		Hidden:       64,
		Intermediate: 128,
		Heads:        4,
		KVHeads:      2,
		HeadDim:      16,
		Vocabulary:   256,
		Context:      2048,
	}
}

// tensor has its name in a Transformers checkpoint and in GGUF.
type tensor struct {
	name, ggufName string
	shape          []int64
}

func (t tensor) elements() int64 {
	n := int64(1)
	for _, d := range t.shape {
		n *= d
	}
	return n
}

func (s Spec) tensors() []tensor {
	all := []tensor{{"model.embed_tokens.weight", "token_embd.weight", []int64{s.Vocabulary, s.Hidden}}}
	q, kv := s.Heads*s.HeadDim, s.KVHeads*s.HeadDim
	for layer := range s.Layers {
		add := func(name, ggufName string, shape ...int64) {
			all = append(all, tensor{fmt.Sprintf("model.layers.%d.%s", layer, name), fmt.Sprintf("blk.%d.%s", layer, ggufName), shape})
		}
		add("input_layernorm.weight", "attn_norm.weight", s.Hidden)
		add("self_attn.q_proj.weight", "attn_q.weight", q, s.Hidden)
		add("self_attn.k_proj.weight", "attn_k.weight", kv, s.Hidden)
		add("self_attn.v_proj.weight", "attn_v.weight", kv, s.Hidden)
		add("self_attn.o_proj.weight", "attn_output.weight", s.Hidden, q)
		add("post_attention_layernorm.weight", "ffn_norm.weight", s.Hidden)
		add("mlp.gate_proj.weight", "ffn_gate.weight", s.Intermediate, s.Hidden)
		add("mlp.up_proj.weight", "ffn_up.weight", s.Intermediate, s.Hidden)
		add("mlp.down_proj.weight", "ffn_down.weight", s.Hidden, s.Intermediate)
		switch s.ModelType {
		case "qwen2":
			add("self_attn.q_proj.bias", "attn_q.bias", q)
			add("self_attn.k_proj.bias", "attn_k.bias", kv)
			add("self_attn.v_proj.bias", "attn_v.bias", kv)
		case "qwen3":
			add("self_attn.q_norm.weight", "attn_q_norm.weight", s.HeadDim)
			add("self_attn.k_norm.weight", "attn_k_norm.weight", s.HeadDim)
		}
	}
	return append(all,
		tensor{"model.norm.weight", "output_norm.weight", []int64{s.Hidden}},
		tensor{"lm_head.weight", "output.weight", []int64{s.Vocabulary, s.Hidden}})
}

// loraTensors adapts the query and value projections, which is PEFT's default.
func (s Spec) loraTensors(rank int) (all []tensor) {
	for _, t := range s.tensors() {
		if module, _ := strings.CutSuffix(t.name, ".weight"); strings.HasSuffix(module, "q_proj") || strings.HasSuffix(module, "v_proj") {
			all = append(all,
				tensor{"base_model.model." + module + ".lora_A.weight", t.ggufName + ".lora_a", []int64{int64(rank), t.shape[1]}},
				tensor{"base_model.model." + module + ".lora_B.weight", t.ggufName + ".lora_b", []int64{t.shape[0], int64(rank)}})
		}
	}
	return all
}
