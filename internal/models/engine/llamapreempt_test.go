package engine

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The metric and the adapter's field are those of tools/server/server-task.cpp in llama.cpp's build 13529.
func TestPreemptionIsFoundOut(t *testing.T) {
	const metric = "llamacpp:kv_preemptions_total 0\n"
	for _, c := range []struct {
		metrics, adapters, words string
		want                     bool
	}{
		{metric, "[]", "--kv-unified-preempt LLAMA_ARG_KV_UNIFIED=1", true},
		{"llamacpp:n_decode_total 1\n", "[]", "", false},
		{metric, "[]", "--no-kv-unified-preempt", false},
		{metric, "[]", "LLAMA_ARG_KV_UNIFIED_PREEMPT=off", false},
		{metric, `[{"id":0,"alora_invocation_tokens":[1]}]`, "", false},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, map[string]string{"/metrics": c.metrics, "/lora-adapters": c.adapters}[r.URL.Path])
		}))
		got := llamaCPP().Preempts(t.Context(), &Client{BaseURL: server.URL}, Command{Args: strings.Fields(c.words)})
		server.Close()
		unittest.Equal(t, fmt.Sprint(c), got, c.want)
	}
}
