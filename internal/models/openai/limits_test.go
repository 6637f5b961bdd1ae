package openai_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestBurstPassesTokenLimitByAtMostOneRequest(t *testing.T) {
	const limit, each = 2000, 307 // The engine reports 7 tokens of prompt.
	w := start(t, 1, model("m"))
	w.limits.TokensPerMinute = limit
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	var admitted atomic.Int64
	var burst sync.WaitGroup
	for range 100 {
		burst.Go(func() {
			resp := w.open(ctx, "/v1/chat/completions", `{"model":"m","stream":true,"user":"hang","max_tokens":300}`)
			t.Cleanup(func() { resp.Body.Close() })
			if resp.StatusCode == http.StatusOK {
				admitted.Add(1)
			} else if resp.StatusCode != http.StatusTooManyRequests || resp.Header.Get("Retry-After") != "1" {
				t.Errorf("got %s with %v", resp.Status, resp.Header)
			}
		})
	}
	burst.Wait()
	t.Logf("%d of 100 requests of %d tokens passed a limit of %d", admitted.Load(), each, limit)
	if tokens := admitted.Load() * each; tokens > limit+each || tokens < limit-each {
		t.Errorf("they could use %d tokens", tokens)
	}
	leave()
	for range admitted.Load() {
		<-w.used
	}
	if status, got := w.ask("/v1/chat/completions", `{"model":"m"}`); status != http.StatusOK {
		t.Errorf("unused tokens were not refunded: %s", got)
	}
}

func TestRequestThatTimesOutIsCounted(t *testing.T) {
	w := start(t, 1, model("m"))
	ctx, leave := context.WithCancel(t.Context())
	body := strings.NewReader(`{"model":"m","user":"never","prompt":"` + strings.Repeat("cat ", 100) + `"}`)
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/chat/completions", body)
	go w.gateway.ServeInference(httptest.NewRecorder(), r, callerOf(r))
	for state := ""; !strings.Contains(state, `"busy":1`); <-w.used {
		_, state = w.ask("/models/m/state", "")
	}
	leave()
	if u := <-w.used; !u.Disconnected || u.PromptTokens < 100 {
		t.Errorf("got %+v", u)
	}
}

func TestRequestThatKillsItsEngineIsReplayedOnce(t *testing.T) {
	hosttest.Long(t) // A failed engine is restarted after a backoff.
	t.Parallel()
	w := start(t, 1, model("m"))
	if status, got := w.ask("/v1/chat/completions", `{"model":"m","user":"die"}`); status != http.StatusServiceUnavailable || !strings.Contains(got, "2 engines") {
		t.Errorf("got %d %s", status, got)
	}
}
