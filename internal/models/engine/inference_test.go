package engine

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestTryInference(t *testing.T) {
	for what, c := range map[string]struct {
		kind           Kind
		route          string
		statuses       [4]int // of ProbeRoutes
		answers, fails bool
	}{
		"only errors":           {vLLM(), "", [4]int{500, 500, 404, 404}, false, true},
		"embeddings":            {llamaCPP(), chatRoute, [4]int{500, 500, 200, 501}, true, false},
		"a broken template":     {llamaCPP(), chatRoute, [4]int{500, 200}, false, true},
		"another task, or busy": {vLLM(), "", [4]int{400, 503, 501, 404}, false, false},
		"a refused key":         {vLLM(), "", [4]int{401, 401, 401, 401}, false, true},
		"a program's own login": {anyCommand(), chatRoute, [4]int{401}, false, false},
		"an unknown program":    {anyCommand(), "", [4]int{500, 500, 500, 500}, false, false},
		"one that used to chat": {anyCommand(), chatRoute, [4]int{500}, false, true},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !strings.HasPrefix(r.URL.Path, "/v1") {
				http.NotFound(w, r)
				return
			}
			w.WriteHeader(c.statuses[slices.Index(ProbeRoutes(), r.URL.Path)])
		}))
		answer, _, fault := c.kind.TryInference(t.Context(), &Client{BaseURL: s.URL}, Inference{Route: c.route, Model: "m"}, "")
		unittest.Equal(t, what, []bool{answer != nil, fault != nil}, []bool{c.answers, c.fails})
		s.Close()
	}
}

// vLLM's AuthenticationMiddleware guards only paths that begin with /v1.
func TestRerankerMayKeepItsOwnKey(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1") {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer s.Close()
	for route, fails := range map[string]bool{"/v1/rerank": false, chatRoute: true} {
		_, _, fault := vLLM().TryInference(t.Context(), &Client{BaseURL: s.URL}, Inference{Route: route, Model: "m"}, "")
		unittest.Equal(t, route, fault != nil, fails)
	}
}

// The answers are those of llama.cpp b9222 with a BERT.
func TestEncoderWithoutPoolingGetsAdvice(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/embeddings" {
			http.Error(w, "Pooling type 'none' is not OAI compatible", http.StatusBadRequest)
			return
		}
		http.Error(w, "the current context does not logits computation", http.StatusInternalServerError)
	}))
	defer s.Close()
	for _, q := range []Inference{{}, {Route: "/v1/embeddings"}, {Route: "/v1/embeddings", Required: true}} {
		_, _, fault := llamaCPP().TryInference(t.Context(), &Client{BaseURL: s.URL}, q, "m")
		unittest.Contains(t, "fault", fault, "--pooling mean")
	}
	for command, want := range map[string]bool{"llama-server -m f --embeddings": true, "llama-server -m f --pooling cls": false} {
		unittest.Equal(t, command, llamaCPP().LacksPooling(strings.Fields(command), nil, modelfile.Info{LacksPooling: true}), want)
	}
}

func TestRequiredRoute(t *testing.T) {
	for what, c := range map[string]struct {
		kind        Kind
		route       string
		statuses    [4]int // of ProbeRoutes
		want, fault string
	}{
		"no chat template":      {vLLM(), chatRoute, [4]int{400, 200}, "", "no chat model; if that is intended, repeat the change with --kind"},
		"an embedder":           {llamaCPP(), chatRoute, [4]int{500, 500, 200}, "", "no chat model"},
		"no longer an embedder": {llamaCPP(), "/v1/embeddings", [4]int{200, 200, 501}, "", "no embedding model"},
		"a refused key":         {vLLM(), chatRoute, [4]int{401}, "", "refuses gpupool's key"},
		"busy":                  {vLLM(), chatRoute, [4]int{503}, "", ""},
		"it has learnt to chat": {vLLM(), completionRoute, [4]int{200, 200}, chatRoute, ""},
		"a picky program":       {anyCommand(), chatRoute, [4]int{422}, "", ""},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(c.statuses[slices.Index(ProbeRoutes(), r.URL.Path)])
		}))
		_, route, fault := c.kind.TryInference(t.Context(), &Client{BaseURL: s.URL}, Inference{Route: c.route, Model: "m", Required: true}, "")
		unittest.Equal(t, what, route, c.want)
		unittest.Contains(t, what, fault, c.fault)
		s.Close()
	}
}

func TestGuessModelKind(t *testing.T) {
	for command, want := range map[string]string{
		"vllm serve /m": "chat", "vllm serve /m --runner pooling": "embedding", "llama-server -m /m --embeddings": "embedding",
		"llama-server -m /m --reranking": "reranking", "./app": "",
	} {
		kind, _ := Find(Detect(strings.Fields(command)))
		unittest.Equal(t, command, kind.GuessModelKind(strings.Fields(command), nil, modelfile.Info{Path: "/m"}), want)
	}
}
