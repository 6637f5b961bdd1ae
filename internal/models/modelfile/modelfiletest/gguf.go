package modelfiletest

import (
	"encoding/binary"
	"maps"
	"slices"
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

// WriteGGUFAdapter creates an adapter for base as llama.cpp's convert_lora_to_gguf.py does, and returns path.
func WriteGGUFAdapter(t testing.TB, path string, base Spec, rank int) string {
	t.Helper()
	writeGGUF(t, path, base.loraTensors(rank),
		map[string]string{"general.architecture": base.ModelType, "general.type": "adapter", "adapter.type": "lora"}, nil)
	return path
}

// writeGGUF follows version 3 of the GGUF specification.
func writeGGUF(t testing.TB, path string, tensors []tensor, texts map[string]string, numbers map[string]int64) {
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
	u64(int64(len(texts) + len(numbers)))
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
		u32(typeF16)
		u64(offset)
		// An element takes 2 bytes, and each tensor is padded to the alignment.
		offset += (2*tensor.elements() + alignment - 1) / alignment * alignment
	}
	b = append(b, make([]byte, (alignment-len(b)%alignment)%alignment)...)
	writeSparse(t, path, b, offset)
}
