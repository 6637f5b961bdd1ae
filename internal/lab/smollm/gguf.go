package smollm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
)

// The layout and these numbers are from ggml's specification of GGUF, version 3.
const (
	ggufAlignment = 32
	q8BlockSize   = 32

	valueUint32, valueInt32, valueFloat32, valueString, valueArray uint32 = 4, 5, 6, 8, 9
	tensorF32, tensorQ8                                            uint32 = 0, 8
	tokenNormal, tokenControl                                      int32  = 1, 3
)

// chatTemplate is what chatPrompt does, in Jinja.
const chatTemplate = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}" +
	"{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"

// GGUF returns the model as a file for llama.cpp, quantised to Q8_0. The model's repository has no such file, and
// llama.cpp's own converter needs PyTorch.
func (m *Model) GGUF() []byte {
	metadata, tensors := m.ggufMetadata(), m.ggufTensors()
	var header, data ggufBuffer
	header.put([]byte("GGUF"), uint32(3), uint64(len(tensors)), uint64(len(metadata)))
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		header.put(key)
		header.putTyped(metadata[key])
	}
	for _, name := range slices.Sorted(maps.Keys(tensors)) {
		t := tensors[name]
		kind := tensorQ8
		if t.rows() == 1 || t.columns%q8BlockSize != 0 {
			kind = tensorF32
		}
		header.put(name+".weight", uint32(2), uint64(t.columns), uint64(t.rows()), kind, uint64(data.Len()))
		for i := range t.rows() {
			if kind == tensorQ8 {
				data.put(quantize(t.row(i)))
			} else {
				data.put(t.row(i))
			}
		}
		data.align()
	}
	header.align()
	return append(header.Bytes(), data.Bytes()...)
}

func (m *Model) ggufMetadata() map[string]any {
	words, types := make([]string, m.embedding.rows()), make([]int32, m.embedding.rows())
	for id := range words {
		words[id], types[id] = m.tokenizer.words[id], tokenNormal
		if strings.HasPrefix(words[id], "<|") && strings.HasSuffix(words[id], "|>") {
			types[id] = tokenControl
		}
	}
	ranks := m.tokenizer.ranks
	return map[string]any{
		"general.architecture":                   "llama",
		"llama.block_count":                      m.Layers,
		"llama.context_length":                   m.Context,
		"llama.embedding_length":                 m.Hidden,
		"llama.feed_forward_length":              m.layers[0].up.rows(),
		"llama.attention.head_count":             m.Heads,
		"llama.attention.head_count_kv":          m.KVHeads,
		"llama.attention.layer_norm_rms_epsilon": m.Epsilon,
		"llama.rope.freq_base":                   m.Theta,
		"tokenizer.chat_template":                chatTemplate,
		"tokenizer.ggml.model":                   "gpt2",
		"tokenizer.ggml.pre":                     "smollm",
		"tokenizer.ggml.tokens":                  words,
		"tokenizer.ggml.token_type":              types,
		"tokenizer.ggml.merges":                  slices.SortedFunc(maps.Keys(ranks), func(a, b string) int { return ranks[a] - ranks[b] }),
		"tokenizer.ggml.bos_token_id":            m.BOSToken,
		"tokenizer.ggml.eos_token_id":            m.EOSToken,
	}
}

func (m *Model) ggufTensors() map[string]matrix {
	tensors := map[string]matrix{"token_embd": m.embedding, "output_norm": m.norm}
	for i, l := range m.layers {
		for name, t := range map[string]matrix{
			"attn_norm": l.attentionNorm, "attn_q": m.interleave(l.q), "attn_k": m.interleave(l.k), "attn_v": l.v, "attn_output": l.o,
			"ffn_norm": l.mlpNorm, "ffn_gate": l.gate, "ffn_up": l.up, "ffn_down": l.down,
		} {
			tensors[fmt.Sprintf("blk.%d.%s", i, name)] = t
		}
	}
	return tensors
}

// interleave reorders the rows of each head. The rotary embedding of Transformers pairs a head's two halves, and that
// of llama.cpp pairs neighbours.
func (m *Model) interleave(t matrix) matrix {
	out := matrix{columns: t.columns}
	half, rowBytes := m.Hidden/m.Heads/2, 2*t.columns
	for head := range slices.Chunk(t.data, 2*half*rowBytes) {
		for i := range half {
			out.data = append(out.data, head[i*rowBytes:][:rowBytes]...)
			out.data = append(out.data, head[(half+i)*rowBytes:][:rowBytes]...)
		}
	}
	return out
}

// quantize encodes a row as Q8_0: each block is a float16 scale and a signed byte for each value.
func quantize(row []float32) (out []byte) {
	const (
		smallestNormal = 1.0 / (1 << 14) // of float16
		droppedBits    = 13              // of a float32's mantissa
		biasDifference = (127 - 15) << 10
	)
	for block := range slices.Chunk(row, q8BlockSize) {
		exact := max(slices.Max(block)/127, -slices.Min(block)/127, smallestNormal)
		bits := math.Float32bits(exact)>>droppedBits + 1 // Rounding up keeps every value within a byte.
		scale := math.Float32frombits(bits << droppedBits)
		out = binary.LittleEndian.AppendUint16(out, uint16(bits-biasDifference))
		for _, value := range block {
			out = append(out, byte(int8(math.Round(float64(value/scale)))))
		}
	}
	return out
}

type ggufBuffer struct{ bytes.Buffer }

// put appends strings with their length, and values of a fixed size.
func (b *ggufBuffer) put(values ...any) {
	for _, value := range values {
		if text, ok := value.(string); ok {
			b.put(uint64(len(text)), []byte(text))
		} else {
			_ = binary.Write(b, binary.LittleEndian, value) // Writing to a buffer cannot fail.
		}
	}
}

// putTyped appends a metadata value after its type.
func (b *ggufBuffer) putTyped(value any) {
	switch v := value.(type) {
	case int:
		b.put(valueUint32, uint32(v))
	case float64:
		b.put(valueFloat32, float32(v))
	case string:
		b.put(valueString, v)
	case []int32:
		b.put(valueArray, valueInt32, uint64(len(v)), v)
	case []string:
		b.put(valueArray, valueString, uint64(len(v)))
		for _, text := range v {
			b.put(text)
		}
	}
}

func (b *ggufBuffer) align() { b.put(make([]byte, -b.Len()&(ggufAlignment-1))) }
