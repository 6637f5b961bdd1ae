package engine

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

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
		"an unknown program":    {anyCommand(), "", [4]int{500, 500, 500, 500}, false, false},
		"one that used to chat": {anyCommand(), chatRoute, [4]int{500}, false, true},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(c.statuses[slices.Index(ProbeRoutes(), r.URL.Path)])
		}))
		answer, fault := c.kind.TryInference(t.Context(), &Client{BaseURL: s.URL}, Inference{c.route, "m"}, "")
		unittest.Equal(t, what, []bool{answer != nil, fault != nil}, []bool{c.answers, c.fails})
		s.Close()
	}
}
