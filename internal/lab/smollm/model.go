// Package smollm runs the language model SmolLM2-135M-Instruct on one CPU core, in plain Go, behind
// OpenAI's chat API. It lets `make demo` serve a real model on a machine that has only Go; it is no
// engine for production. A token costs one pass over the weights, which processes share through mmap.
package smollm

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// Model is a Llama decoder with bfloat16 weights and tied embeddings.
type Model struct {
	config
	tokenizer *tokenizer
	embedding matrix
	layers    []layer
	norm      matrix
}

type config struct {
	Layers   int     `json:"num_hidden_layers"`
	Context  int     `json:"max_position_embeddings"`
	Hidden   int     `json:"hidden_size"`
	Heads    int     `json:"num_attention_heads"`
	KVHeads  int     `json:"num_key_value_heads"`
	Epsilon  float64 `json:"rms_norm_eps"`
	Theta    float64 `json:"rope_theta"`
	BOSToken int     `json:"bos_token_id"` // <|im_start|>
	EOSToken int     `json:"eos_token_id"` // <|im_end|>
}

type layer struct{ attentionNorm, q, k, v, o, mlpNorm, gate, up, down matrix }

// Load opens the model that Download put into dir. Its weights stay mapped until the process exits.
func Load(dir string) (*Model, error) {
	m := &Model{}
	if err := readJSON(filepath.Join(dir, "config.json"), &m.config); err != nil {
		return nil, err
	}
	var err error
	if m.tokenizer, err = readTokenizer(filepath.Join(dir, "tokenizer.json")); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, "model.safetensors")
	tensors, err := mapTensors(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; remove it and run make demo again", path, err)
	}
	// If a tensor is missing, get sets err, which Load returns at the end.
	get := func(name string) matrix {
		t, ok := tensors["model."+name+".weight"]
		if !ok {
			err = fmt.Errorf("%s: expected a bfloat16 tensor %s, got none", path, name)
		}
		return t
	}
	m.embedding = get("embed_tokens")
	m.norm = get("norm")
	for i := range m.Layers {
		weight := func(name string) matrix { return get(fmt.Sprintf("layers.%d.%s", i, name)) }
		m.layers = append(m.layers, layer{
			attentionNorm: weight("input_layernorm"),
			mlpNorm:       weight("post_attention_layernorm"),
			q:             weight("self_attn.q_proj"),
			k:             weight("self_attn.k_proj"),
			v:             weight("self_attn.v_proj"),
			o:             weight("self_attn.o_proj"),
			gate:          weight("mlp.gate_proj"),
			up:            weight("mlp.up_proj"),
			down:          weight("mlp.down_proj"),
		})
	}
	return m, err
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, into); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// mapTensors maps a safetensors file and returns its bfloat16 tensors.
func mapTensors(path string) (map[string]matrix, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	stat, err := file.Stat()
	if err != nil {
		return nil, err
	}
	data, err := syscall.Mmap(int(file.Fd()), 0, int(stat.Size()), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	// The file holds the header's length in 8 bytes, then the JSON header, and then the tensors' data.
	if len(data) < 8 || binary.LittleEndian.Uint64(data) > uint64(len(data)-8) {
		return nil, fmt.Errorf("expected a safetensors header, got %d other bytes", len(data))
	}
	start := 8 + binary.LittleEndian.Uint64(data)
	var header map[string]struct {
		Dtype   string    `json:"dtype"`
		Shape   []int     `json:"shape"`
		Offsets [2]uint64 `json:"data_offsets"`
	}
	if err := json.Unmarshal(data[8:start], &header); err != nil {
		return nil, err
	}
	data = data[start:]
	tensors := map[string]matrix{}
	for name, t := range header {
		if t.Offsets[0] > t.Offsets[1] || t.Offsets[1] > uint64(len(data)) {
			return nil, fmt.Errorf("tensor %s is truncated", name)
		}
		if t.Dtype == "BF16" && len(t.Shape) > 0 {
			tensors[name] = matrix{data: data[t.Offsets[0]:t.Offsets[1]], columns: t.Shape[len(t.Shape)-1]}
		}
	}
	return tensors, nil
}
