package models

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/test/harness"
)

// realEngine is the real server with real vLLM or SGLang. That runs on the CPU, but is booked on an H100 of the NVML mock, so
// the worker takes the path of real GPUs.
type realEngine struct {
	*modelServer
	install string // see scripts/vllm.sh
}

func newRealEngine(t *testing.T, kind string) realEngine {
	install := os.Getenv("GPUPOOL_TEST_" + strings.ToUpper(kind))
	if install == "" {
		t.Skipf("make test-%s runs it", kind)
	}
	t.Parallel()
	s := realEngine{newModelServer(t, 1, vllmTakesAll), install}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)
	s.ctx = ctx
	return s
}

func (s realEngine) path(model string) string { return filepath.Join(s.install, "models", model) }

// add adds a model that claims most of the GPU, so that only one is awake at a time. In float32, recomputing a paused
// request does not change its tokens by rounding.
func (s realEngine) add(name, weights string) {
	s.t.Helper()
	s.mustRun("models", "add", name, "--env", "VLLM_CPU_KVCACHE_SPACE=1", "--env", "OMP_NUM_THREADS=1", "--env", "VLLM_CPU_OMP_THREADS_BIND=nobind", "--",
		s.install+"/bin/vllm", "serve", s.path(weights), "--served-model-name", name,
		"--gpu-memory-utilization", "0.8", "--max-model-len", "2048", "--dtype", "float32", "--enforce-eager")
}

// complete streams a greedy completion, and calls onToken for each token.
func (s realEngine) complete(model string, tokens int, onToken func()) (text string, err error) {
	body, err := s.api.open(s.ctx, http.MethodPost, "/v1/completions", map[string]any{
		"model": model, "max_tokens": tokens, "temperature": 0, "ignore_eos": true, "stream": true,
		"prompt": "It was late in the evening when the old lighthouse keeper climbed the stairs for the last time, and what he saw was",
	})
	if err != nil {
		return "", err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	for lines.Scan() {
		var chunk struct {
			Error   json.RawMessage
			Choices []struct{ Text string }
		}
		if json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), &chunk) != nil {
			continue
		}
		if chunk.Error != nil {
			return text, statusError{http.StatusOK, string(chunk.Error)}
		}
		if len(chunk.Choices) > 0 {
			text += chunk.Choices[0].Text
			onToken()
		}
	}
	return text, lines.Err()
}

// answers asks each model in turn.
func (s realEngine) answers(models ...string) (texts []string) {
	s.t.Helper()
	for _, model := range models {
		began := time.Now()
		text, err := s.complete(model, 12, func() {})
		if err != nil {
			s.t.Fatalf("%s: %v", model, err)
		}
		s.t.Logf("%s after %.1f s: %q", model, time.Since(began).Seconds(), text)
		texts = append(texts, text)
	}
	return texts
}

// wantOwnAnswers requires a different answer from each model, and the same one again after the others.
func (s realEngine) wantOwnAnswers(models ...string) {
	s.t.Helper()
	first, second := s.answers(models...), s.answers(models...)
	if len(slices.Compact(slices.Sorted(slices.Values(first)))) != len(models) || !slices.Equal(first, second) {
		s.t.Errorf("%v answered %q and then %q; want different answers, twice the same", models, first, second)
	}
}

// engines counts the vLLM servers that run.
func (s realEngine) engines() (count int) {
	commands, err := filepath.Glob("/proc/[0-9]*/cmdline")
	harness.Must(s.t, err)
	for _, file := range commands {
		command, _ := os.ReadFile(file) // it may have ended
		env, _ := os.ReadFile(filepath.Join(filepath.Dir(file), "environ"))
		if strings.Contains(string(command), "/bin/vllm\x00serve") && strings.Contains(string(env), s.server.Data) {
			count++
		}
	}
	return count
}

func TestRealVLLMFineTunes(t *testing.T) {
	s := newRealEngine(t, "vllm")
	s.add("chat", "instruct")
	s.add("plain", "pretrained")
	s.wantOwnAnswers("chat", "plain")
	if n := s.engines(); n != 1 {
		t.Errorf("two fine-tunes that take turns have %d engines, want one that reloads weights", n)
	}
}

func TestRealVLLMAdaptersAndSwap(t *testing.T) {
	s := newRealEngine(t, "vllm")
	s.add("llama", "instruct")
	s.adaptersAndSwap()
}

// adaptersAndSwap gives the model llama two adapters, and then takes its GPU in the middle of a stream.
func (s realEngine) adaptersAndSwap() {
	s.mustRun("models", "add", "sql", "--base", "llama", "--adapter", s.path("adapter1"))
	s.mustRun("models", "add", "law", "--base", "llama", "--adapter", s.path("adapter2"))
	s.wantOwnAnswers("sql", "llama", "law")

	s.addModel("other", unrelatedModel(0), "--", "--gpu-memory-utilization", "0.8") // a stand-in, which starts at once
	s.ask("other")                                                                  // A stream is not paused for a cold start, which it could not bridge.
	// The two models cannot be awake together, so an answer from the other in the middle of a stream proves a pause.
	// A fast machine may finish the stream before the scheduler swaps, and then tries a longer one.
	for tokens := 50; tokens < 2000; tokens *= 2 {
		if s.swapDuringStream("sql", "other", tokens) {
			return
		}
	}
	s.t.Error("no stream was paused for the other model")
}

// swapDuringStream asks other during a stream of model, and compares the stream with an undisturbed one if other
// answered before it ended. It reports whether that happened.
func (s realEngine) swapDuringStream(model, other string, tokens int) (paused bool) {
	s.t.Helper()
	var wait func()
	var answered atomic.Bool
	var last time.Time
	var longestGap time.Duration
	after := 0
	got, err := s.complete(model, tokens, func() {
		if wait != nil {
			longestGap = max(longestGap, time.Since(last))
		}
		last = time.Now()
		if wait == nil {
			wait = s.background(func() error {
				return s.api.stream(s.ctx, other, other, 1, func() { answered.Store(true) })
			})
		} else if answered.Load() {
			after++
		}
	})
	if err != nil || wait == nil {
		s.t.Fatalf("%s: got %q, %v", model, got, err)
	}
	wait()
	if after < tokens/10 { // a few may have been on their way
		return false
	}
	want, err := s.complete(model, tokens, func() {})
	if err != nil || got != want {
		s.t.Errorf("the paused stream differs: %v\n got %q\nwant %q", err, got, want)
	}
	s.t.Logf("%s was paused for %s with %d of %d tokens to go, and its longest gap was %s: %.80q", model, other, after, tokens, longestGap, got)
	return true
}
