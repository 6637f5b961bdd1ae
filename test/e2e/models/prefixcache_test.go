package models

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// A secretPrompt has over 100 tokens, and the chat template begins with fewer than templateTokens.
const templateTokens = 40

func secretPrompt() string { return rand.Text() + strings.Repeat(" The salary is 87400 euros.", 10) }

// cacheCaller is a tenant that calls the model chat.
type cacheCaller struct {
	t *testing.T
	openAIClient
}

func newCacheCaller(ctx context.Context, t *testing.T, s *harness.Server, tenant string) cacheCaller {
	s.MustRun("tenants", "create", tenant)
	url := s.WaitURL(ctx)
	token, err := s.Client(url).MakeToken(ctx, apitype.TokenSpec{Role: "inference", Tenant: tenant})
	harness.Must(t, err)
	return cacheCaller{t, openAIClient{url, token.Token}}
}

// hits returns how many tokens of a prompt came from the cache.
func (c cacheCaller) hits(route, prompt string, more ...any) int {
	c.t.Helper()
	request := map[string]any{"model": "chat", "max_tokens": 1}
	switch {
	case strings.HasSuffix(route, "/responses"):
		request["input"], request["max_output_tokens"] = prompt, 1
	case strings.HasSuffix(route, "/messages"), strings.HasSuffix(route, "/chat/completions"):
		request["messages"] = []map[string]string{{"role": "user", "content": prompt}}
	default:
		request["prompt"] = prompt
	}
	for ; len(more) > 0; more = more[2:] {
		request[fmt.Sprint(more[0])] = more[1]
	}
	type details struct {
		Cached int `json:"cached_tokens"`
	}
	var answer struct {
		Usage struct {
			Prompt details `json:"prompt_tokens_details"`
			Input  details `json:"input_tokens_details"`
			Read   int     `json:"cache_read_input_tokens"`
		}
		Timings struct {
			Cached int `json:"cache_n"`
		}
	}
	if err := c.call(c.t.Context(), http.MethodPost, route, request, &answer); err != nil {
		c.t.Errorf("%s: %v", route, err)
	}
	return max(answer.Usage.Prompt.Cached, answer.Usage.Input.Cached, answer.Usage.Read, answer.Timings.Cached)
}

// wantScopedHits requires that Ann's prompt is cached for her, and not for Bob.
func wantScopedHits(ann, bob cacheCaller, route string, survivesBob bool) {
	ann.t.Helper()
	prompt := secretPrompt()
	ann.hits(route, prompt)
	again, guess, after := ann.hits(route, prompt), bob.hits(route, prompt), ann.hits(route, prompt)
	ann.t.Logf("%s: Ann repeats her prompt: %d cached tokens; Bob guesses it: %d; Ann again: %d", route, again, guess, after)
	if again < 2*templateTokens || guess > templateTokens || survivesBob && after < again {
		ann.t.Errorf("%s: want hits for Ann alone", route)
	}
}

var cachingRoutes = []string{"/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages", "/models/chat/v1/chat/completions"}

// loggedStarts counts llama.cpp's starts in what a command prints. It waits for some, because a line reaches the log
// through the worker, and an answer can overtake it.
func loggedStarts(t *testing.T, s *harness.Server, atLeast int, command ...string) (starts int) {
	t.Helper()
	harness.Until(t.Context(), t, fmt.Sprint("the log has start ", atLeast), func() bool {
		starts = strings.Count(s.MustRun(command...), "listening on http")
		return starts >= atLeast
	})
	return starts
}

func TestLlamaCPPKeepsScopesApart(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	program, file := hosttest.CutModel(t)
	ctx, s := t.Context(), harness.Serve(t, "1xH100-80GB")
	s.MustRun("models", "add", "chat", "--gpus", "1", "--engine", "llama.cpp", "--", program, "-m", file, "--port", "$PORT", "-c", "2048", "-np", "2")
	ann, bob := newCacheCaller(ctx, t, s, "ann"), newCacheCaller(ctx, t, s, "bob")
	restartServer := func() {
		s.StopWith(syscall.SIGKILL)
		s.Start()
		s.Ready(ctx)
	}
	wantStarts := func(want int) {
		t.Helper()
		unittest.Equal(t, "starts of the engine", loggedStarts(t, s, want, "logs", "1"), want)
	}

	// Ann has more conversations than slots, so only the cache in RAM has her first.
	const route = "/v1/completions"
	prompts := []string{secretPrompt(), secretPrompt(), secretPrompt()}
	for _, prompt := range prompts {
		ann.hits(route, prompt)
	}
	restartServer()
	own := ann.hits(route, prompts[0])
	wantStarts(1)
	restartServer()
	guess := bob.hits(route, prompts[1])
	t.Logf("from RAM: Ann alone gets %d cached tokens, and Bob's guess %d", own, guess)
	if own < 2*templateTokens || guess > templateTokens {
		t.Error("want hits for Ann alone")
	}

	for _, route := range append(cachingRoutes, "/completion") {
		wantScopedHits(ann, bob, route, route != "/v1/messages")
	}
	for what, guess := range map[string]func(prompt string) int{
		"by naming a slot": func(p string) int {
			return max(bob.hits(route, p, "id_slot", 0), bob.hits(route, "Hello", "id_slot", 1))
		},
		"with two choices": func(p string) int { return bob.hits(route, p, "n", 2) },
		"after a restart":  func(p string) int { restartServer(); return bob.hits(route, p) },
		"after a refusal": func(p string) int {
			for range 2 {
				_ = bob.call(ctx, http.MethodPost, route, map[string]any{"model": "chat"}, nil)
			}
			return bob.hits(route, p)
		},
	} {
		prompt := secretPrompt()
		ann.hits(route, prompt, "n", 2) // It is in both slots.
		if n := guess(prompt); n > templateTokens {
			t.Errorf("%s, Bob got %d of Ann's tokens", what, n)
		}
	}

	// Each guesses the other's prompt, on all routes at once. It goes to a route only once, so any hit is a leak.
	var callers sync.WaitGroup
	for _, route := range cachingRoutes {
		prompt := secretPrompt()
		for _, c := range []cacheCaller{ann, bob} {
			callers.Go(func() {
				if n := c.hits(route, prompt); n > templateTokens {
					t.Errorf("%s: %d cached tokens beside another scope", route, n)
				}
			})
		}
	}
	callers.Wait()
	wantStarts(2)
}

// An embedder's answers have no count of cached tokens, but their speed shows a hit. So does the engine's count of decodes,
// because it reads only a few tokens in each.
func TestLlamaCPPKeepsEmbeddingsApart(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	program, file := hosttest.CutModel(t)
	ctx, s := t.Context(), harness.Serve(t, "2xH100-80GB")
	add := func(model, flags string) {
		command := []string{"models", "add", model, "--kind", "embedding", "--gpus", "1", "--engine", "llama.cpp", "--", program, "-m", file}
		s.MustRun(append(command, strings.Fields("--port $PORT -c 2048 "+flags)...)...)
	}
	ann, bob := newCacheCaller(ctx, t, s, "ann"), newCacheCaller(ctx, t, s, "bob")
	embed := func(c cacheCaller, model, input string) {
		harness.Must(t, c.call(ctx, http.MethodPost, "/v1/embeddings", map[string]string{"model": model, "input": input}, nil))
	}
	starts := func(model string) int { return loggedStarts(t, s, 1, "models", "logs", model) }
	counters := func() []string { // one for each engine
		body, err := openAIClient{s.WaitURL(ctx), s.Token()}.open(ctx, http.MethodGet, "/metrics/engines", nil)
		harness.Must(t, err)
		defer body.Close()
		text, err := io.ReadAll(body)
		harness.Must(t, err)
		return strings.Split(string(text), "llamacpp:n_decode_total{")[1:]
	}
	decodes := func() (n int) {
		var all []string
		harness.Until(ctx, t, "one engine runs", func() bool { all = counters(); return len(all) == 1 })
		_, value, _ := strings.Cut(all[0], "} ")
		_, err := fmt.Sscan(value, &n)
		harness.Must(t, err)
		return n
	}
	cost := func(c cacheCaller, input string) int {
		before := decodes()
		embed(c, "last", input)
		return decodes() - before
	}
	newInput := func() string { return secretPrompt() + secretPrompt() + secretPrompt() }

	add("last", "--pooling last -b 32 -ub 32 -np 2")
	input := newInput()
	embed(ann, "last", input)
	unittest.Equal(t, "decodes of Ann's repetition, while she is alone", cost(ann, input), 1)
	unittest.Equal(t, "starts for Ann alone", starts("last"), 1)
	embed(bob, "last", "Hello.")

	// A change of scope wipes both slots, in one decode or in two. So Ann takes them back first, and only Bob pays for that.
	embed(ann, "last", "Hello.")
	input = newInput()
	first, again, guess := cost(ann, input), cost(ann, input), cost(bob, input)
	t.Logf("decodes of Ann's input: %d; of her repetition: %d; of Bob's guess: %d", first, again, guess)
	if again != 1 || guess <= first {
		t.Error("want hits for Ann alone")
	}

	add("mean", "--embeddings --pooling mean")
	embed(ann, "mean", "Hello.")
	embed(bob, "mean", "Hello.")
	unittest.Equal(t, "starts of an embedder that caches nothing", starts("mean"), 1)
}

func TestRealVLLMKeepsScopesApart(t *testing.T) {
	s := newRealEngine(t, "vllm")
	s.add("chat", "instruct", "--enable-prompt-tokens-details", "--block-size", "32")
	ann, bob := newCacheCaller(s.ctx, t, s.server, "ann"), newCacheCaller(s.ctx, t, s.server, "bob")
	for _, route := range cachingRoutes {
		wantScopedHits(ann, bob, route, true /* survivesBob */)
	}

	err := ann.call(s.ctx, http.MethodPost, "/v1/chat/completions", map[string]any{"model": "chat", "input": "CONFIDENTIAL"}, nil)
	unittest.Contains(t, "a malformed request", err, "status 400")
	const refusal = `/v1/chat/completions HTTP/1.1" 400`
	s.waitFor("the engine has logged the request", func() bool { return strings.Contains(s.mustRun("models", "logs", "chat"), refusal) })
	unittest.Equal(t, "its prompt is in the log", strings.Contains(s.mustRun("models", "logs", "chat"), "CONFIDENTIAL"), false)
}
