package openai

import (
	"cmp"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The texts are those of llama.cpp 9222, vLLM and SGLang; see explain.
func TestMistakesAreExplained(t *testing.T) {
	const continued = `{"previous_response_id": "resp_1"}`
	for _, c := range []struct {
		kind, path, request string
		status              int
		text, want          string
	}{
		{"embedding", "/v1/messages", "{}", 500, "the current context does not logits computation. skipping", "call it at /v1/embeddings"},
		{"reranking", "/v1/chat/completions", "{}", 404, "Not Found", "call it at /v1/rerank"},
		{"chat", "/v1/embeddings", "{}", 501, "This server does not support embeddings.", "is no embedding model"},
		{"embedding", "/v1/embeddings", "{}", 500, "input (900 tokens) is too large to process. increase the physical batch size", "split it"},
		{"chat", "/v1/chat/completions", "{}", 500, "image input is not supported - hint: if this is unexpected", "send only text"},
		{"chat", "/v1/responses", continued, 404, "Response with id 'resp_1' not found.", "VLLM_ENABLE_RESPONSES_API_STORE=1"},
		{"chat", "/v1/chat/completions", "{}", 500, "CUDA error: a secret prompt", ""},
		{"embedding", "/v1/chat/completions", "{}", 503, "Loading model", ""},
	} {
		x := &exchange{r: httptest.NewRequest(http.MethodPost, c.path, nil), path: c.path, model: &resolve.Model{ListedKind: c.kind}}
		x.req.json, _ = parseObject([]byte(c.request))
		resp := &http.Response{StatusCode: c.status, Body: io.NopCloser(strings.NewReader(c.text))}
		e := x.mistakeIn(resp)
		if c.want == "" {
			rest, _ := io.ReadAll(resp.Body)
			unittest.Equal(t, c.text, []any{e == nil, string(rest)}, []any{true, c.text})
			e = parseEngineError(c.status, rest)
		}
		x.usage.setError(e)
		unittest.Contains(t, c.text, e.Message, cmp.Or(c.want, c.text))
		unittest.Equal(t, c.text+" counts against the model", x.usage.CountsTowardSLO(), c.want == "")
		unittest.Equal(t, c.text+" is logged", strings.Contains(x.usage.Cause, c.text), false)
	}
}

func TestExplainBaseURL(t *testing.T) {
	for path, want := range map[string]string{
		"/models": "add /v1", "/chat/completions": "add /v1", "/v1/v1/messages": `"type":"not_found_error"`,
		"/v1/models": "", "/rerank": "", "/models/m/v1/chat/completions": "", "/metrics": "",
	} {
		w := httptest.NewRecorder()
		unittest.Equal(t, path, ExplainBaseURL(w, httptest.NewRequest(http.MethodGet, path, nil)), want != "")
		unittest.Contains(t, path, w.Body.String(), want)
	}
}
