package smollm

import (
	"context"
	"iter"
	"math"
	"slices"
)

// kvCache holds one layer's keys and values for each token so far.
type kvCache struct{ keys, values [][]float32 }

// generate yields the most likely continuation of prompt, until the model ends its turn or ctx ends.
func (m *Model) generate(ctx context.Context, prompt []int) iter.Seq[int] {
	return func(yield func(int) bool) {
		caches := make([]kvCache, len(m.layers))
		tokens := slices.Clone(prompt)
		for position := 0; ctx.Err() == nil; position++ {
			state := m.forward(tokens[position], position, caches)
			if position < len(tokens)-1 { // Prefill: the next token is still part of the prompt.
				continue
			}
			logits := m.embedding.mulVec(m.rmsNorm(state, m.norm))
			next := slices.Index(logits, slices.Max(logits))
			if next == m.EOSToken || !yield(next) {
				return
			}
			tokens = append(tokens, next)
		}
	}
}

// forward passes one token through all layers, as LlamaModel in Transformers does.
func (m *Model) forward(token, position int, caches []kvCache) []float32 {
	state := m.embedding.row(token)
	for i, l := range m.layers {
		// Add the output of self-attention to the state.
		x := m.rmsNorm(state, l.attentionNorm)
		cache := &caches[i]
		cache.keys = append(cache.keys, m.rotate(l.k.mulVec(x), position))
		cache.values = append(cache.values, l.v.mulVec(x))
		addScaled(state, 1, l.o.mulVec(m.attend(m.rotate(l.q.mulVec(x), position), cache)))

		// Add the output of the gated feed-forward network.
		x = m.rmsNorm(state, l.mlpNorm)
		hidden := l.up.mulVec(x)
		for j, gate := range l.gate.mulVec(x) {
			hidden[j] *= gate / (1 + float32(math.Exp(float64(-gate)))) // SiLU
		}
		addScaled(state, 1, l.down.mulVec(hidden))
	}
	return state
}

func (m *Model) rmsNorm(x []float32, weight matrix) []float32 {
	scale := float32(1 / math.Sqrt(float64(dot(x, x))/float64(len(x))+m.Epsilon))
	out := weight.row(0)
	for i := range out {
		out[i] *= scale * x[i]
	}
	return out
}

// rotate applies the rotary position embedding to each head of x, in place.
func (m *Model) rotate(x []float32, position int) []float32 {
	half := m.Hidden / m.Heads / 2
	for i := range half {
		sin, cos := math.Sincos(float64(position) * math.Pow(m.Theta, -float64(i)/float64(half)))
		for head := range slices.Chunk(x, 2*half) {
			a, b := float64(head[i]), float64(head[i+half])
			head[i], head[i+half] = float32(a*cos-b*sin), float32(b*cos+a*sin)
		}
	}
	return x
}

// attend is grouped-query attention over the cached tokens.
func (m *Model) attend(queries []float32, cache *kvCache) []float32 {
	size := m.Hidden / m.Heads
	out, scores := make([]float32, len(queries)), make([]float64, len(cache.keys))
	for head := range m.Heads {
		query := queries[head*size:][:size]
		kvOffset := head / (m.Heads / m.KVHeads) * size // Consecutive query heads share one KV head.
		for t, key := range cache.keys {
			scores[t] = float64(dot(query, key[kvOffset:])) / math.Sqrt(float64(size))
		}
		// Weight the values by the softmax of the scores. Subtracting the highest score prevents overflow.
		highest, sum := slices.Max(scores), 0.0
		for t := range scores {
			scores[t] = math.Exp(scores[t] - highest)
			sum += scores[t]
		}
		for t, value := range cache.values {
			addScaled(out[head*size:][:size], float32(scores[t]/sum), value[kvOffset:])
		}
	}
	return out
}
