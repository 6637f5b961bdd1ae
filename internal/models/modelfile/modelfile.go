// Package modelfile tells from a model's files how much memory it needs, whether two models can share
// an engine, and whether a LoRA adapter fits its base model. It reads headers, configuration and
// tokenizer files, never weights, so its cost grows with the number of tensors and not with their size.
package modelfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// ErrNotLocal reports a Hugging Face model that is not completely downloaded. This is not fatal: the engine downloads
// it when it starts.
var ErrNotLocal = errors.New("not in the local Hugging Face cache")

// Values of Info.Format and AdapterInfo.Format.
const (
	Safetensors = "safetensors"
	GGUF        = "gguf"
	PyTorch     = "pytorch"
)

// Task is what a model is for.
type Task int

// The tasks.
const (
	Generate Task = iota
	Embed
	EmbedLast // an embedder that needs only its last token's output, and so can read its input in pieces
	Rerank
)

// Info describes a model.
type Info struct {
	Path         string // the directory, or the (first) GGUF file
	Format       string
	Architecture string // "LlamaForCausalLM"; "llama" in GGUF
	Task         Task
	Projector    string // the GGUF file of its vision or audio encoder, which WeightsMiB includes

	// WeightsMiB is the size of the weights once loaded. vLLM loads float32 as 16 bit by default.
	WeightsMiB int64
	// LargestTensorMiB and LargestFileMiB are sizes on disk, of a checkpoint in Hugging Face's layout.
	LargestTensorMiB, LargestFileMiB int64
	// ExpertsMiB and EmbeddingsMiB are parts of WeightsMiB, which some engine options treat differently.
	ExpertsMiB, EmbeddingsMiB int64
	Quantized                 bool
	Layers, Heads             int
	KV                        KVCache
	// Experts is the number of experts per layer, of which each token uses ActiveExperts. Both are 0 for a dense model.
	Experts, ActiveExperts int64
	// EightBit says that quantized weights have 8 bits rather than fewer.
	EightBit bool
	// FP8Cache says that its KV cache has 8 bits, unless the engine is told otherwise.
	FP8Cache bool `json:",omitempty"`
	// Tables are a part of WeightsMiB, and of EmbeddingsMiB.
	Tables Tables `json:",omitzero"`
	// ContextTokens is the engine's default maximum length, or 0 if the files state none.
	ContextTokens int
	// Family is equal for two models if one engine can serve both by reloading weights. It is empty
	// for a model that cannot share an engine.
	Family string
	// BOS is the token with which its prompts begin, or "" if there is none or its tokenizer says that it adds it.
	BOS string `json:",omitempty"`
	// LacksPooling says that it is an encoder whose GGUF names no pooling type.
	LacksPooling bool `json:",omitempty"`
	// HasScoreTemplate says that its Sentence Transformers configuration declares a template for query and document.
	HasScoreTemplate bool `json:",omitempty"`

	source  string            // as the user wrote it
	tensors map[string]tensor // nil for PyTorch files
}

// Read describes the model at source: a directory, a GGUF file, or a Hugging Face id. An id is looked
// up at revision (default "main") in the cache that a process with the environment env would use.
func Read(source, revision string, env []string) (Info, error) {
	var info Info
	stat, err := os.Stat(source)
	switch {
	case source == "":
		err = errors.New("expected a model directory, a GGUF file or a Hugging Face id, got nothing")
	case err == nil && stat.IsDir():
		info, err = readDirectory(source, "")
	case err == nil && filepath.Ext(source) == ".safetensors":
		info, err = readCheckpoint(filepath.Dir(source), Safetensors, []string{source})
	case err == nil:
		info, err = readGGUFModel(source)
	case isHubID(source):
		info, err = readFromHub(source, revision, env)
	default:
		err = fileError(source, err)
	}
	if err != nil {
		return Info{}, err
	}
	info.source = source
	var experts, embeddings int64
	for name, t := range info.tensors { // map order is irrelevant: sums
		switch {
		case isExpert(name):
			experts += t.loadedBytes()
		case strings.Contains(name, "embed") || strings.HasSuffix(name, "lm_head.weight") || strings.HasSuffix(name, "token_embd.weight"):
			embeddings += t.loadedBytes()
		}
	}
	info.ExpertsMiB = min(experts>>20, info.WeightsMiB)
	info.EmbeddingsMiB = min(embeddings>>20, info.WeightsMiB)
	return info, nil
}

func isExpert(tensor string) bool {
	return strings.Contains(tensor, ".experts.") || strings.Contains(tensor, "_exps.")
}

// readDirectory reads the weights that an engine would choose. quantization selects among GGUF files.
func readDirectory(dir, quantization string) (Info, error) {
	names, err := listNames(dir)
	if err != nil {
		return Info{}, err
	}
	format, files, err := chooseWeights(dir, names)
	if err != nil {
		return Info{}, err
	}
	if len(files) > 0 && quantization == "" {
		return readCheckpoint(dir, format, files)
	}
	file, err := chooseGGUF(dir, listGGUF(dir, true), quantization)
	if errors.Is(err, fs.ErrNotExist) && exists(filepath.Join(dir, adapterConfigName)) {
		return Info{}, fmt.Errorf("%s: expected a model, got a LoRA adapter; add it with --base and --adapter", dir)
	}
	if err != nil {
		return Info{}, err
	}
	return readGGUFModel(filepath.Join(dir, file))
}

func toMiB(bytes int64) int64 { return (bytes + 1<<20 - 1) >> 20 }

func listNames(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fileError(dir, err)
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, nil
}
