package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
)

// model is what the stand-in reads from a model's directory.
type model struct {
	name         string // of the directory that holds the weights
	weightsBytes int64
	weightFiles  []string
	checksum     int64 // of its configuration files, which fine-tunes share

	Architectures []string `json:"architectures"`
	Layers        int64    `json:"num_hidden_layers"`
	Hidden        int64    `json:"hidden_size"`
	Intermediate  int64    `json:"intermediate_size"`
	Heads         int64    `json:"num_attention_heads"`
	KVHeads       int64    `json:"num_key_value_heads"`
	HeadSize      int64    `json:"head_dim"`
	Positions     int64    `json:"max_position_embeddings"`

	// These describe the linear attention of a hybrid model, such as Qwen3.5.
	LayerTypes []string `json:"layer_types"`
	ValueHeads int64    `json:"linear_num_value_heads"`
	KeySize    int64    `json:"linear_key_head_dim"`
	ValueSize  int64    `json:"linear_value_head_dim"`
}

func baseName(path string) string { return filepath.Base(path) }

// readModel reads a model's shape and size. tag is vLLM's model_tag: a directory or a Hugging Face repository. hub is
// the directory that stands in for the Hugging Face Hub.
func readModel(tag, hub string) (*model, error) {
	dir, err := locate(tag, hub)
	if err != nil {
		return nil, err
	}
	m := &model{}
	config, err := filepath.EvalSymlinks(filepath.Join(dir, "config.json"))
	if err == nil {
		err = readJSON(config, m)
	}
	if err != nil || m.Heads == 0 {
		return nil, fmt.Errorf("ValueError: %s has no usable config.json: %w", tag, cmp.Or(err, os.ErrInvalid))
	}
	m.name = baseName(filepath.Dir(config))
	m.KVHeads = cmp.Or(m.KVHeads, m.Heads)
	m.HeadSize = cmp.Or(m.HeadSize, m.Hidden/m.Heads)
	files, err := os.ReadDir(dir)
	for _, f := range files {
		if info, err := os.Stat(filepath.Join(dir, f.Name())); err == nil && strings.HasSuffix(f.Name(), ".safetensors") {
			m.weightsBytes += info.Size()
			m.weightFiles = append(m.weightFiles, filepath.Join(dir, f.Name()))
		}
		if strings.HasSuffix(f.Name(), "config.json") {
			text, err := os.ReadFile(filepath.Join(dir, f.Name()))
			if err != nil {
				return nil, err
			}
			m.checksum ^= int64(crc32.ChecksumIEEE(text))
		}
	}
	if m.weightsBytes == 0 {
		return nil, fmt.Errorf("RuntimeError: %s has no model weights: %w", tag, cmp.Or(err, os.ErrNotExist))
	}
	return m, nil
}

// locate finds a directory or a repository in the Hugging Face cache. It "downloads" a missing
// repository by linking its files from the directory hub.
func locate(tag, hub string) (string, error) {
	if exists(tag) {
		return tag, nil
	}
	home := cmp.Or(os.Getenv("HF_HOME"), filepath.Join(os.Getenv("HOME"), ".cache", "huggingface"))
	repo := filepath.Join(cmp.Or(os.Getenv("HF_HUB_CACHE"), filepath.Join(home, "hub")), "models--"+strings.ReplaceAll(tag, "/", "--"))
	ref := filepath.Join(repo, "refs", "main")
	if commit, err := os.ReadFile(ref); err == nil { //nolint:gosec // its user's own cache
		return filepath.Join(repo, "snapshots", strings.TrimSpace(string(commit))), nil
	}
	files, err := os.ReadDir(filepath.Join(hub, tag))
	if hub == "" || err != nil {
		return "", fmt.Errorf("OSError: %s is neither a local directory nor a repository", tag)
	}
	commit := strings.Repeat("5", 40) // an arbitrary commit hash
	snapshot := filepath.Join(repo, "snapshots", commit)
	if err := cmp.Or(os.MkdirAll(snapshot, 0o750), os.MkdirAll(filepath.Dir(ref), 0o750)); err != nil {
		return "", err
	}
	for _, f := range files {
		if err := os.Symlink(filepath.Join(hub, tag, f.Name()), filepath.Join(snapshot, f.Name())); err != nil && !os.IsExist(err) {
			return "", err
		}
	}
	return snapshot, os.WriteFile(ref, []byte(commit), 0o600) //nolint:gosec // its user's own cache
}

func readJSON(path string, to any) error {
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, to)
}

// generates reports whether the model is a decoder. Encoders keep no KV cache.
func (m *model) generates() bool {
	return len(m.Architectures) == 0 || strings.HasSuffix(m.Architectures[0], "ForCausalLM")
}

// kvBytesPerToken is for one rank: keys and values in each layer (v1/kv_cache_interface.py,
// page_size_bytes), with at least one head for each rank (config/model.py, get_num_kv_heads).
func (m *model) kvBytesPerToken(o *options) int64 {
	elementBytes := int64(2)
	if strings.HasPrefix(o.text("--kv-cache-dtype", ""), "fp8") {
		elementBytes = 1
	}
	return 2 * m.attentionLayers() / o.pipelineStages * max(1, m.KVHeads/o.tensorParallel) * m.HeadSize * elementBytes
}

func (m *model) attentionLayers() int64 {
	return m.Layers - int64(strings.Count(fmt.Sprint(m.LayerTypes), "linear_attention"))
}

// stateBlockBytes is the size of a hybrid model's cache block on one rank, or 0. Each page is enlarged to hold a
// recurrent state in float32 (platforms/interface.py, _align_hybrid_block_size). The small convolution state is left out.
func (m *model) stateBlockBytes(o *options) int64 {
	return m.attentionLayers() * m.ValueHeads * m.KeySize * m.ValueSize * 4 / o.ranks
}

// loraBytes is the size of the adapter slots, which are allocated with the weights: two 16-bit
// matrices of the highest rank for each linear layer (lora/layers/base_linear.py, create_lora_weights).
func (m *model) loraBytes(o *options) int64 {
	if !o.enabled("--enable-lora") {
		return 0
	}
	// Add the input and output widths of the projections: q, k, v and o in attention, and gate, up and down in the MLP.
	attention := 4*m.Hidden + 2*m.Heads*m.HeadSize + 2*m.KVHeads*m.HeadSize
	mlp := 3 * (m.Hidden + m.Intermediate)
	return o.maxLoRAs * o.maxLoRARank * m.Layers * (attention + mlp) * 2
}
