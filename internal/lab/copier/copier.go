// Package copier writes a checkpoint of Qwen3's architecture that continues any repeated text exactly. It stands in for a
// real model where none can be downloaded: it is as fast and as large, and its answers need intact weights in the heads
// that copy, and an intact KV cache. It says nothing about quality.
//
// Its weights are random and too small to matter, except an induction circuit (Olsson et al., "In-context Learning and
// Induction Heads", 2022). A head of the first layer tells each position which token came before it. A head of the last
// layer attends to the positions that followed the present token, and predicts theirs.
package copier

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sync/errgroup"
)

// Shape is the size of a model. It needs two layers, a hidden size of 384, and a vocabulary of 8,192.
type Shape struct {
	Layers, Heads, Hidden, Intermediate, Vocabulary int

	IsTied bool // the embeddings are the output layer too
}

// These are the same in every Qwen3.
const (
	headSize  = 128
	kvHeads   = 8
	ropeTheta = 1e6
)

// The places in the residual stream that the circuit uses. A token's code is a random vector of length 1.
const (
	constant     = 0 // always 1
	ownCode      = headSize
	previousCode = 2 * headSize
)

// Write creates a directory with a model whose tokenizer has a token for each of the words after a space.
func Write(ctx context.Context, dir string, s Shape, words []string) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	shards := [][]tensor{s.ends()}
	for layer := range s.Layers {
		shards = append(shards, s.layer(layer))
	}
	fileOf := map[string]string{}
	writers, ctx := errgroup.WithContext(ctx)
	writers.SetLimit(runtime.GOMAXPROCS(0))
	for i, tensors := range shards {
		file := fmt.Sprintf("model-%05d-of-%05d.safetensors", i+1, len(shards))
		for _, t := range tensors {
			fileOf[t.name] = file
		}
		writers.Go(func() error { return writeShard(ctx, filepath.Join(dir, file), tensors, uint64(i)) })
	}
	err := writers.Wait()
	for name, value := range map[string]any{
		"model.safetensors.index.json": object{"metadata": object{}, "weight_map": fileOf},
		"config.json":                  s.config(),
		"tokenizer.json":               tokenizer(words),
		"tokenizer_config.json":        tokenizerConfig(),
	} {
		text, jsonErr := json.Marshal(value)
		err = errors.Join(err, jsonErr, os.WriteFile(filepath.Join(dir, name), text, 0o600))
	}
	return err
}

type object = map[string]any

func (s Shape) config() object {
	return object{
		"architectures": []string{"Qwen3ForCausalLM"}, "model_type": "qwen3", "torch_dtype": "bfloat16", "hidden_act": "silu",
		"num_hidden_layers": s.Layers, "hidden_size": s.Hidden, "intermediate_size": s.Intermediate, "vocab_size": s.Vocabulary,
		"num_attention_heads": s.Heads, "num_key_value_heads": kvHeads, "head_dim": headSize, "tie_word_embeddings": s.IsTied,
		"max_position_embeddings": 40960, "rope_theta": ropeTheta, "rms_norm_eps": 1e-6, "eos_token_id": endToken,
	}
}

// ends returns the tensors before and after the layers. The end token has no code, so it is never predicted.
func (s Shape) ends() []tensor {
	embeddings := tensor{"model.embed_tokens.weight", []int{s.Vocabulary, s.Hidden}, 0.002, func(token int, row row) {
		row.set(constant, 1)
		if token == endToken || token >= tokenCount {
			return
		}
		signs := rand.New(rand.NewPCG(uint64(token), 0))
		for i := range headSize {
			row.set(ownCode+i, float64(2*signs.IntN(2)-1)/math.Sqrt(headSize))
		}
	}}
	tensors := []tensor{embeddings, norm("model.norm.weight", s.Hidden, 1)}
	if !s.IsTied {
		embeddings.name = "lm_head.weight"
		tensors = append(tensors, embeddings)
	}
	return tensors
}

func norm(name string, size int, gain float64) tensor {
	return tensor{name, []int{size}, 0, func(_ int, row row) {
		for i := range size {
			row.set(i, gain)
		}
	}}
}

// circuit is the first head of a layer. Its functions fill in a row of zeros, by its place in the head.
type circuit struct {
	query, key func(i int, row row)
	sharpness  float64 // the gain of the norms of query and key
	to         int     // where it adds the code of the token that it attends to
	strength   float64
}

// previousToken has a constant key, and a query that RoPE aligns with it at a distance of one. RoPE rotates the pair of
// places i and i+64, and only the faster half of those tells neighbours apart.
func previousToken() circuit {
	const pairs = headSize / 4
	angle := func(pair int) float64 { return math.Pow(ropeTheta, -2*float64(pair)/headSize) }
	return circuit{
		query: func(i int, row row) {
			if i < pairs {
				row.set(constant, math.Cos(angle(i)))
			} else if pair := i - headSize/2; pair >= 0 && pair < pairs {
				row.set(constant, -math.Sin(angle(pair)))
			}
		},
		key: func(i int, row row) {
			if i < pairs {
				row.set(constant, 1)
			}
		},
		sharpness: 6, to: previousCode, strength: 1,
	}
}

// induction matches the present token with each position's previous one, in the pairs that RoPE hardly rotates. It adds
// so much of the code that it finds that this outweighs the present token's.
func induction() circuit {
	reading := func(code int) func(int, row) {
		return func(i int, row row) {
			if i%(headSize/2) >= 40 {
				row.set(code+i, 1)
			}
		}
	}
	return circuit{query: reading(ownCode), key: reading(previousCode), sharpness: 3, to: ownCode, strength: 5}
}

func (s Shape) layer(index int) []tensor {
	// The matrices that write to the residual stream are so small that the random heads and the MLPs leave it alone.
	const usual, faint = 0.02, 1e-5
	name := func(part string) string { return fmt.Sprintf("model.layers.%d.%s.weight", index, part) }
	q := tensor{name("self_attn.q_proj"), []int{s.Heads * headSize, s.Hidden}, usual, nil}
	k := tensor{name("self_attn.k_proj"), []int{kvHeads * headSize, s.Hidden}, usual, nil}
	v := tensor{name("self_attn.v_proj"), []int{kvHeads * headSize, s.Hidden}, usual, nil}
	o := tensor{name("self_attn.o_proj"), []int{s.Hidden, s.Heads * headSize}, faint, nil}
	c, hasCircuit := map[int]circuit{0: previousToken(), s.Layers - 1: induction()}[index]
	if hasCircuit {
		unscale := math.Sqrt(2 / float64(s.Hidden)) // The layer's norm has stretched a stream of about length √2.
		q.edit, k.edit = firstHead(c.query), firstHead(c.key)
		v.edit = firstHead(func(i int, row row) { row.set(ownCode+i, unscale) })
		o.edit = func(place int, row row) {
			if i := place - c.to; i >= 0 && i < headSize {
				row.set(i, c.strength)
			}
		}
	}
	gain := max(c.sharpness, 1)
	return []tensor{
		q, k, v, o,
		norm(name("self_attn.q_norm"), headSize, gain),
		norm(name("self_attn.k_norm"), headSize, gain),
		norm(name("input_layernorm"), s.Hidden, 1),
		norm(name("post_attention_layernorm"), s.Hidden, 1),
		{name("mlp.gate_proj"), []int{s.Intermediate, s.Hidden}, usual, nil},
		{name("mlp.up_proj"), []int{s.Intermediate, s.Hidden}, usual, nil},
		{name("mlp.down_proj"), []int{s.Hidden, s.Intermediate}, faint, nil},
	}
}

// firstHead replaces the rows of a projection's first head.
func firstHead(fill func(int, row)) func(int, row) {
	return func(i int, row row) {
		if i < headSize {
			clear(row)
			fill(i, row)
		}
	}
}
