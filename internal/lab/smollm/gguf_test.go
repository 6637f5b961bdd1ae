package smollm

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// randomModel has one token for each letter. Its hidden size is no multiple of 32, so that only its MLP's output is
// quantised, and rounding changes no token.
func randomModel() *Model {
	const hidden, keys, inner = 48, 16, 32
	rng := rand.New(rand.NewPCG(1, 2))
	random := func(rows, columns int, scale float64) matrix {
		t := matrix{columns: columns}
		for range rows * columns {
			t.data = append(t.data, bfloat16(float32(scale*rng.NormFloat64()))...)
		}
		return t
	}
	words := map[int]string{0: "<|im_end|>", 1: "Ċ"}
	for i := range 26 {
		words[2+i] = string(rune('a' + i))
	}
	ones := matrix{data: slices.Repeat(bfloat16(1), hidden), columns: hidden}
	m := &Model{
		config:    config{Layers: 1, Context: 256, Hidden: hidden, Heads: 3, KVHeads: 1, Epsilon: 1e-5, Theta: 100},
		tokenizer: &tokenizer{words: words, ranks: map[string]int{"z z": 0}},
		embedding: random(len(words), hidden, 0.1), norm: ones,
		layers: []layer{{
			attentionNorm: ones, q: random(hidden, hidden, 0.3), k: random(keys, hidden, 0.3), v: random(keys, hidden, 0.2), o: random(hidden, hidden, 0.2),
			mlpNorm: ones, gate: random(inner, hidden, 0.2), up: random(inner, hidden, 0.2), down: random(hidden, inner, 0.2),
		}},
	}
	clear(m.embedding.data[:2*2*hidden]) // The first two tokens are never the likeliest.
	return m
}

func TestLlamaCPPContinuesTheGGUFAlike(t *testing.T) {
	server, _ := hosttest.LanguageModel(t)
	m, path := randomModel(), filepath.Join(t.TempDir(), "random.gguf")
	must(t, os.WriteFile(path, m.GGUF(), 0o600))
	want := "abcdef"
	for token := range m.generate(t.Context(), []int{2, 3, 4, 5, 6, 7}) {
		if want += m.tokenizer.words[token]; len(want) == 12 {
			break
		}
	}
	var log strings.Builder
	cmd := exec.CommandContext(t.Context(), filepath.Join(filepath.Dir(server), "conda", "bin", "llama-completion"),
		"-m", path, "-p", "abcdef", "-n", "6", "--temp", "0", "-t", "1", "-no-cnv")
	cmd.Stderr = &log
	if got, err := cmd.Output(); err != nil || strings.TrimSpace(string(got)) != want {
		t.Errorf("got %q, %v; want %q\n%s", got, err, want, &log)
	}
}
