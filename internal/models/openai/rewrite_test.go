package openai

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSpilledBodyIsRewritten(t *testing.T) {
	x := &exchange{gateway: &Gateway{Dir: t.TempDir()}, r: &http.Request{ContentLength: -1}, model: &resolve.Model{}}
	defer x.req.close()
	x.gateway.memory.held.Store(maxTotalHeld)
	unittest.Contains(t, "read", x.readJSON(strings.NewReader("{}")), "")
	unittest.Equal(t, "on disk because memory is full", x.req.spool != nil, true)
	x.req.raw = []byte(`{"model":"m","prompt":"hi"}`)
	unittest.Contains(t, "spill", errors.Join(x.req.parse(), x.spill()), "")
	body, err := x.rewrite(endpoint.Engine{Kind: "command"}, &listing{names: []string{"own"}})
	unittest.Contains(t, "rewrite", err, "")
	text, err := io.ReadAll(body.open())
	unittest.Contains(t, "ReadAll", err, "")
	unittest.Equal(t, "body", string(text), `{"prompt":"hi","model":"own"}`)

	x.req.json.fields["lora"] = make([]byte, 1<<20)
	unittest.Contains(t, "oversized field", x.spill(), "lora: expected at most")
}

func TestBaseModelNeverAnswersForAnAdapter(t *testing.T) {
	for path, want := range map[string]string{"/v1/embeddings": "with the base model", "/v1/completions": "the body must be a JSON object"} {
		x := &exchange{path: path, model: &resolve.Model{}, req: request{raw: []byte("not JSON")}}
		_, err := x.rewrite(endpoint.Engine{Kind: "llama.cpp", Adapter: &engine.LoadedAdapter{}, LoRA: engine.LoRA{Slots: 1}}, &listing{})
		unittest.Contains(t, path, err, want)
	}
}

func TestHopByHopHeadersAreDropped(t *testing.T) {
	unittest.Equal(t, "header", forwardedHeader(http.Header{"Connection": {"x-hop"}, "X-Hop": {"1"}, "X-End": {"1"}}), http.Header{"X-End": {"1"}})
}

func TestStoredResponseRoutesAreExposed(t *testing.T) {
	for action, want := range map[string]bool{"": true, "/cancel": true, "/other": false} {
		unittest.Equal(t, action, exposed("vllm", http.MethodPost, "/v1/responses/id"+action), want)
	}
}
