package smollm

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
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
	t.Chdir(t.TempDir()) // A socket's path must be short.
	m := randomModel()
	must(t, os.WriteFile("random.gguf", m.GGUF(), 0o600))
	want := ""
	for token := range m.generate(t.Context(), []int{2, 3, 4, 5, 6, 7}) {
		if want += m.tokenizer.words[token]; len(want) == 6 {
			break
		}
	}
	running, exited := context.WithCancelCause(context.Background())
	t.Cleanup(func() { <-running.Done() })
	go func() {
		log, err := exec.CommandContext(t.Context(), server, "-m", "random.gguf", "--host", "llama.sock").CombinedOutput()
		exited(errors.Join(err, errors.New(string(log))))
	}()
	for ; running.Err() == nil; time.Sleep(20 * time.Millisecond) {
		if got, ready := completeAt(t, "llama.sock", `{"prompt": "abcdef", "n_predict": 6, "temperature": 0}`); ready {
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			return
		}
	}
	t.Fatal(context.Cause(running))
}

// completeAt returns llama-server's completion, or false while it is still starting.
func completeAt(t *testing.T, socket, body string) (text string, ready bool) {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/completion", strings.NewReader(body))
	must(t, err)
	response, err := (&http.Transport{DialContext: client.BySocket(socket), DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	var answer struct{ Content string }
	must(t, json.NewDecoder(response.Body).Decode(&answer))
	return answer.Content, response.StatusCode != http.StatusServiceUnavailable
}
