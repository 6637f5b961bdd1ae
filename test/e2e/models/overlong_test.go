package models

import (
	"bufio"
	"net/http"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// The stream would take many minutes, so a request that waits for its end hangs.
func TestOverlongPromptHoldsUpNobody(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	program, file := hosttest.LanguageModel(t)
	ctx, s := t.Context(), harness.Serve(t, "1xH100-80GB")
	s.MustRun("models", "add", "chat", "--gpus", "1", "--engine", "llama.cpp", "--", program, "-m", file, "--port", "$PORT", "-c", "8192", "-t", "1")
	ann := newCacheCaller(ctx, t, s, "ann")
	stream, err := ann.open(ctx, http.MethodPost, "/v1/completions", map[string]any{"model": "chat", "prompt": "Once", "stream": true, "ignore_eos": true})
	harness.Must(t, err)
	defer stream.Close()
	unittest.Equal(t, "the stream has begun", bufio.NewScanner(stream).Scan(), true)

	// The scheduler holds back the words. It takes the digits for a quarter of their length, so they wait for the ledger.
	for _, prompt := range []string{strings.Repeat("apple ", 8200), strings.Repeat("12345,", 1370)} {
		messages := []map[string]string{{"role": "user", "content": prompt}}
		for route, request := range map[string]map[string]any{
			"/v1/completions":      {"prompt": prompt},
			"/v1/chat/completions": {"messages": messages},
			"/v1/messages":         {"messages": messages, "max_tokens": 1},
			"/v1/responses":        {"input": messages},
		} {
			unittest.Contains(t, route, ann.read(route, request, nil), "the request has at least 82")
		}
	}
	ann.hits("/v1/chat/completions", "Hello")
}
