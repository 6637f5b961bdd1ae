package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file serves the completions and embeddings of the vLLM mock. resolve turns a request into a sequence, admit
// waits for space in the KV cache, and step produces each token. e.update runs a function under the engine's lock, and
// then wakes the requests that wait on e.changed.

const (
	minPromptTokens = 8 // A longer prompt has a token for each word.
	defaultTokens   = 4
	shortCopy       = 256 // tokens, as in gpupool's check of a pause
	throttledPace   = 200 * time.Millisecond

	// pausedMessage comes with status 503 (v1/engine/core.py, _reject_add_while_paused).
	pausedMessage = "Generation is paused."
)

type request struct {
	Model     string          `json:"model"`
	Messages  json.RawMessage `json:"messages"`
	Prompt    json.RawMessage `json:"prompt"`
	Salt      string          `json:"cache_salt"` // part of the first block's hash (v1/core/kv_cache_utils.py)
	MaxTokens int64           `json:"max_tokens"`
	Stream    bool            `json:"stream"`
	Options   struct {
		Usage      bool `json:"include_usage"`
		Continuous bool `json:"continuous_usage_stats"`
	} `json:"stream_options"`
}

// sequence is a request inside the engine.
type sequence struct {
	prompt  string
	adapter string // "+" and the name of its directory, or ""
	aborts  int    // the engine's count of aborting sleeps at admission; any later one aborts this request

	promptTokens int
	held         int // tokens that it has in the KV cache

	copies    []string // see continuation
	streams   bool
	wakes     int  // the engine's count of sleeps at its last token
	resumed   bool // it has been through a sleep
	lastToken string
	erased    bool // see damage

	// engine.compute uses these to simulate the time of each token.
	tokens int       // generated so far
	sleeps int       // the engine's count of sleeps at the last prefill
	next   time.Time // when the current token is due
}

// resolve creates the sequence for a request to the base model or a LoRA adapter. It responds with 404 to any other
// model name (_check_model in vLLM's entrypoints/serve/engine/serving.py).
func (e *engine) resolve(w http.ResponseWriter, req request) (s sequence, ok bool) {
	if _, err := os.Stat(strings.ReplaceAll(os.Getenv("STANDIN_ERRORS"), "%p", strconv.Itoa(os.Getpid()))); err == nil {
		refuse(w, http.StatusInternalServerError, "STANDIN_ERRORS")
		return s, false
	}
	if path := e.adapterPath(req.Model); path != "" {
		s.adapter = "+" + baseName(path)
	} else if req.Model != "" && !slices.Contains(e.opts.servedNames(), req.Model) {
		refuse(w, http.StatusNotFound, fmt.Sprintf("The model %#q does not exist.", req.Model))
		return s, false
	}
	s.prompt = s.adapter + req.Salt + string(req.Messages) + string(req.Prompt)
	s.copies, s.streams = continuation(req.Prompt), req.Stream
	s.promptTokens = max(strings.Count(s.prompt, " "), minPromptTokens)
	return s, true
}

// admit waits until the prompt fits into the KV cache, and counts the request as running until leave is called. A
// sleeping engine rejects the request, unless its sleep mode (e.pause) is keep (v1/engine/async_llm.py, pause_generation).
func (e *engine) admit(ctx context.Context, s *sequence) (leave func(), admitted bool) {
	e.update(func() {
		s.aborts, s.wakes = e.aborts, e.sleeps
		admitted = e.pause == "" || e.pause == "keep"
		if admitted {
			e.running++
			e.waiting++
		}
	})
	if !admitted {
		return nil, false
	}
	// An empty update wakes all waiters on e.changed, so that this request notices its cancellation.
	stop := context.AfterFunc(ctx, func() { e.update(func() {}) })
	e.update(func() {
		loads := e.loadsAsynchronously(s)
		if loads {
			e.loading++
		}
		for !e.fits(s) && ctx.Err() == nil {
			e.changed.Wait()
		}
		if loads {
			e.loading--
		}
		e.waiting--
		e.countLookup(s)
		s.held = s.promptTokens
		e.heldTokens += s.held
	})
	return func() {
		stop()
		e.update(func() {
			e.running--
			e.heldTokens -= s.held
		})
	}, true
}

// step simulates one token, waiting while the engine is paused. It returns the names of the weights and the adapter,
// such as "llama+sql", so that tests can tell which model answered. If other weights computed the cached prompt, the
// result reveals that, as in "llama+sql(prefix-of-mistral)". It returns "" if the request was aborted.
func (e *engine) step(ctx context.Context, s *sequence) string {
	if e.env.shared != "" { // STANDIN_SHARED selects realistic timing.
		e.compute(s)
	} else {
		time.Sleep(e.env.tokenTime)
	}
	if exists(e.env.throttle) {
		time.Sleep(throttledPace)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for e.pause == "keep" && e.aborts == s.aborts && ctx.Err() == nil {
		e.changed.Wait()
	}
	if e.aborts != s.aborts || ctx.Err() != nil {
		return ""
	}
	s.wakes = e.sleeps
	s.held++
	e.heldTokens++
	if cached := cmp.Or(e.prefixes[s.prompt], e.hostPrefixes[s.prompt], e.weights); cached != e.weights {
		return e.weights + s.adapter + "(prefix-of-" + cached + ")"
	}
	if e.opts.text("--enable-prefix-caching", "true") == "true" {
		e.prefixes[s.prompt] = e.weights
	}
	if e.hostCacheMiB > 0 {
		e.hostPrefixes[s.prompt] = e.weights
	}
	return e.weights + s.adapter
}

// generate emits tokens of the form "WEIGHTS+ADAPTER#N ", or copies words, and returns their number and the finish reason.
func (e *engine) generate(ctx context.Context, s *sequence, limit int64, emit func(string)) (int64, string) {
	for n := range limit {
		// Tokens take no time by default, so a short streamed copy would end before any sleep could begin.
		if s.copies != nil && s.streams && !s.resumed && n > copiedRun && limit <= shortCopy {
			time.Sleep(throttledPace)
		}
		wakes := s.wakes
		source := e.step(ctx, s)
		if source == "" {
			return n, "abort"
		}
		token := fmt.Sprintf("%s#%d ", source, n)
		if s.copies != nil && !strings.HasPrefix(source, garbage) && !s.hasStaleCache(limit) {
			token = " " + s.copies[int(n)%len(s.copies)]
		}
		resumes := n > 0 && s.wakes != wakes
		s.resumed = s.resumed || resumes
		emit(s.damage(os.Getenv("STANDIN_PAUSE_FAULT"), token, resumes))
	}
	return limit, "length"
}

// pooling reports whether the engine serves embeddings instead of text.
func (e *engine) pooling() bool {
	return !e.model.generates() || e.opts.text("--runner", "") == "pooling" || e.opts.text("--convert", "") == "embed"
}

func (e *engine) handleCompletion(w http.ResponseWriter, r *http.Request) {
	var req request
	if e.pooling() {
		http.NotFound(w, r)
		return
	}
	if !decode(w, r, &req) {
		return
	}
	s, ok := e.resolve(w, req)
	if !ok {
		return
	}
	limit := cmp.Or(req.MaxTokens, defaultTokens)
	if int64(s.promptTokens)+limit > e.maxModelLen {
		refuse(w, http.StatusBadRequest, fmt.Sprintf("This model's maximum context length is %d tokens.", e.maxModelLen))
		return
	}
	e.growFor(s.promptTokens)
	out := response{w: w, model: e.opts.servedNames()[0], chat: strings.Contains(r.URL.Path, "chat"), stream: req.Stream}
	if s.adapter != "" {
		out.model = req.Model
	}
	if req.Options.Usage && req.Options.Continuous { // entrypoints/openai/completion/serving.py
		out.promptTokens = s.promptTokens
	}
	leave, ok := e.admit(r.Context(), &s)
	if !ok {
		out.fail(http.StatusServiceUnavailable, pausedMessage)
		return
	}
	tokens, reason := e.generate(r.Context(), &s, limit, out.add)
	leave()
	out.finish(reason, s.usage(tokens), req.Options.Usage)
}

// handleEmbeddings returns a fixed vector. It names the weights in system_fingerprint, for tests to check.
func (e *engine) handleEmbeddings(w http.ResponseWriter, r *http.Request) {
	var req request
	if !e.pooling() {
		http.NotFound(w, r)
		return
	}
	if !decode(w, r, &req) {
		return
	}
	s, ok := e.resolve(w, req)
	if !ok {
		return
	}
	source := ""
	if leave, ok := e.admit(r.Context(), &s); ok {
		source = e.step(r.Context(), &s)
		leave()
	}
	if source == "" {
		refuse(w, http.StatusServiceUnavailable, pausedMessage)
		return
	}
	reply(w, 200, object{
		"object": "list", "model": e.opts.servedNames()[0], "system_fingerprint": source, "usage": s.usage(0),
		"data": []object{{"object": "embedding", "index": 0, "embedding": []float64{0.6, 0.8}}},
	})
}

func (s *sequence) usage(tokens int64) object {
	return object{"prompt_tokens": s.promptTokens, "completion_tokens": tokens, "total_tokens": int64(s.promptTokens) + tokens}
}

// response writes an answer in OpenAI's form, whole or as server-sent events.
type response struct {
	w            http.ResponseWriter
	model        string
	chat, stream bool
	text         strings.Builder

	promptTokens, tokens int // promptTokens is set if each chunk has the usage
}

func (r *response) body(text string, reason any) object {
	kind := "text_completion"
	choice := object{"index": 0, "finish_reason": reason}
	switch {
	case !r.chat:
		choice["text"] = text
	case r.stream:
		kind = "chat.completion.chunk"
		choice["delta"] = object{"content": text}
	default:
		kind = "chat.completion"
		choice["message"] = object{"role": "assistant", "content": text}
	}
	return object{"id": "cmpl-standin", "object": kind, "created": time.Now().Unix(), "model": r.model, "choices": []object{choice}}
}

// send writes one server-sent event. A nil chunk ends the stream.
func (r *response) send(chunk object) {
	data := []byte("[DONE]")
	if chunk != nil {
		data, _ = json.Marshal(chunk) //nolint:errchkjson // strings and numbers
	}
	r.w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
	fmt.Fprintf(r.w, "data: %s\n\n", data)
	http.NewResponseController(r.w).Flush() //nolint:errcheck // the request's context tells that the client left
}

func (r *response) add(token string) {
	if r.stream {
		chunk := r.body(token, nil)
		if r.tokens++; r.promptTokens > 0 {
			chunk["usage"] = object{"prompt_tokens": r.promptTokens, "completion_tokens": r.tokens, "total_tokens": r.promptTokens + r.tokens}
		}
		r.send(chunk)
		return
	}
	r.text.WriteString(token)
}

// fail reports an error. A stream gets it as an event, because vLLM sends status 200 before it calls the engine.
func (r *response) fail(status int, message string) {
	if !r.stream {
		refuse(r.w, status, message)
		return
	}
	r.send(errorBody(status, message))
	r.send(nil)
}

func (r *response) finish(reason string, usage object, withUsage bool) {
	last := r.body(r.text.String(), reason)
	if !r.stream {
		last["usage"] = usage
		reply(r.w, 200, last)
		return
	}
	r.send(last)
	if withUsage {
		last["choices"] = []object{}
		last["usage"] = usage
		r.send(last)
	}
	r.send(nil)
}
