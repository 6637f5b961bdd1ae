package modelfiletest

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
)

// WriteGGUF creates a model with 16-bit weights in one GGUF file and returns path.
func WriteGGUF(t testing.TB, path string, s Spec) string {
	t.Helper()
	writeGGUF(t, path, s.tensors(), map[string]string{"general.architecture": s.ModelType, "general.type": "model"}, map[string]int64{
		s.ModelType + ".block_count":             s.Layers,
		s.ModelType + ".context_length":          s.Context,
		s.ModelType + ".embedding_length":        s.Hidden,
		s.ModelType + ".attention.head_count":    s.Heads,
		s.ModelType + ".attention.head_count_kv": s.KVHeads,
		s.ModelType + ".attention.key_length":    s.HeadDim,
		s.ModelType + ".attention.value_length":  s.HeadDim,
	})
	return path
}

// WriteLoadableGGUF creates a sparse Llama model of about the given size, which the real llama.cpp can load. It has 32
// layers, 128 KiB of KV cache for each token, and a context of 65,536. With experts, one of them is active.
func WriteLoadableGGUF(t testing.TB, path string, mib, experts int64) string {
	t.Helper()
	s := Spec{Layers: 32, Hidden: 1024, Heads: 8, KVHeads: 8, HeadDim: 128, Vocabulary: 8192}
	s.Intermediate = max((mib<<20/s.Layers/2/s.Hidden-4*s.Hidden)/3/max(experts, 1)/64, 1) * 64
	tensors := s.tensors()
	for i, x := range tensors {
		if name, _ := strings.CutSuffix(x.ggufName, ".weight"); experts > 0 && strings.Contains(x.name, ".mlp.") {
			tensors[i] = tensor{ggufName: name + "_exps.weight", shape: append([]int64{experts}, x.shape...)}
			if strings.HasSuffix(name, "gate") {
				tensors = append(tensors, tensor{ggufName: name + "_inp.weight", shape: []int64{experts, s.Hidden}})
			}
		}
	}
	tokens := []string{"<unk>", "<s>", "</s>"} // SentencePiece falls back on a token for each byte.
	for i := range s.Vocabulary - 3 {
		tokens = append(tokens, fmt.Sprintf("<0x%02X>", i))
	}
	writeGGUF(t, path, tensors, map[string]string{"general.architecture": "llama", "tokenizer.ggml.model": "llama"}, map[string]int64{
		"llama.block_count": s.Layers, "llama.context_length": 65536, "llama.embedding_length": s.Hidden,
		"llama.feed_forward_length": s.Intermediate, "llama.attention.head_count": s.Heads, "llama.attention.head_count_kv": s.KVHeads,
		"llama.expert_count": experts, "llama.expert_used_count": min(experts, 1),
	}, tokens...)
	return path
}

// WriteGGUFAdapter creates an adapter for base as llama.cpp's convert_lora_to_gguf.py does, and returns path.
func WriteGGUFAdapter(t testing.TB, path string, base Spec, rank int) string {
	t.Helper()
	writeGGUF(t, path, base.loraTensors(rank),
		map[string]string{"general.architecture": base.ModelType, "general.type": "adapter", "adapter.type": "lora"}, nil)
	return path
}

// writeGGUF follows version 3 of the GGUF specification. With tokens, it also writes what only llama.cpp itself needs.
func writeGGUF(t testing.TB, path string, tensors []tensor, texts map[string]string, numbers map[string]int64, tokens ...string) {
	t.Helper()
	const typeUint32, typeString, typeF16, alignment = 4, 8, 1, 32
	b := []byte("GGUF")
	u32 := func(n int64) { b = binary.LittleEndian.AppendUint32(b, uint32(n)) }
	u64 := func(n int64) { b = binary.LittleEndian.AppendUint64(b, uint64(n)) }
	text := func(s string) {
		u64(int64(len(s)))
		b = append(b, s...)
	}
	u32(3) // the version
	u64(int64(len(tensors)))
	u64(int64(len(texts) + len(numbers) + min(len(tokens), 2)))
	if tokens != nil {
		const typeFloat32, typeArray = 6, 9
		text("llama.attention.layer_norm_rms_epsilon")
		u32(typeFloat32)
		u32(int64(math.Float32bits(1e-5)))
		text("tokenizer.ggml.tokens")
		u32(typeArray)
		u32(typeString)
		u64(int64(len(tokens)))
		for _, token := range tokens {
			text(token)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(texts)) {
		text(key)
		u32(typeString)
		text(texts[key])
	}
	for _, key := range slices.Sorted(maps.Keys(numbers)) {
		text(key)
		u32(typeUint32)
		u32(numbers[key])
	}
	var offset int64
	for _, tensor := range tensors {
		text(tensor.ggufName)
		u32(int64(len(tensor.shape)))
		for _, d := range slices.Backward(tensor.shape) {
			u64(d)
		}
		kind, size := int64(typeF16), int64(2)
		if tokens != nil && len(tensor.shape) == 1 { // Norms must be float32.
			kind, size = 0, 4
		}
		u32(kind)
		u64(offset)
		// Each tensor is padded to the alignment.
		offset += (size*tensor.elements() + alignment - 1) / alignment * alignment
	}
	b = append(b, make([]byte, (alignment-len(b)%alignment)%alignment)...)
	writeSparse(t, path, b, offset)
}
