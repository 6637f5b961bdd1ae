package engine

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestUsage(t *testing.T) {
	for _, c := range []struct {
		name, kind, metrics string
		want                Usage // zero for an error
	}{
		{"two replicas with a host cache", "vllm", `# HELP vllm:kv_cache_usage_perc 1 is full
vllm:kv_cache_usage_perc{engine="0",model_name="a} b"} 0.25
vllm:kv_cache_usage_perc{engine="1",model_name="a} b"} 0.75
vllm:num_requests_running{engine="0"} 1.0
vllm:num_requests_running{engine="1"} 2.0
vllm:num_requests_waiting 4
vllm:num_requests_waiting_by_reason{reason="capacity"} 4
vllm:prefix_cache_queries_total 1e+03
vllm:prefix_cache_hits_total 100
vllm:external_prefix_cache_queries_total 900
vllm:external_prefix_cache_hits_total 600`, Usage{0.5, 4, 1000, 700}},
		{"old names", "vllm", `vllm:gpu_cache_usage_perc 0.5
vllm:gpu_prefix_cache_queries_total 10
vllm:gpu_prefix_cache_hits_total 5`, Usage{0.5, 0, 10, 5}},
		{"both names", "vllm", `vllm:gpu_cache_usage_perc 0.5
vllm:kv_cache_usage_perc 0.5
vllm:gpu_prefix_cache_queries_total 10
vllm:prefix_cache_queries_total 10
vllm:gpu_prefix_cache_hits_total 5
vllm:prefix_cache_hits_total 5`, Usage{0.5, 0, 10, 5}},
		{"SGLang", "sglang", `sglang:token_usage{tp_rank="0"} 0.5
sglang:num_running_reqs 1
sglang:num_queue_reqs 2
sglang:prompt_tokens_total 10
sglang:cached_tokens_total{cache_source="device"} 3
sglang:cached_tokens_total{cache_source="host"} 4`, Usage{0.5, 2, 10, 7}},
		{"no gauge", "vllm", "vllm:num_requests_running 0", Usage{}},
		{"not a number", "vllm", "vllm:kv_cache_usage_perc NaN", Usage{}},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.metrics) }))
		got, err := kindOf(t, c.kind).Usage(t.Context(), &Client{BaseURL: server.URL})
		server.Close()
		if got != c.want || (err != nil) != (c.want == Usage{}) {
			t.Errorf("%s: got %+v, %v; want %+v", c.name, got, err, c.want)
		}
	}
}

func FuzzMetrics(f *testing.F) {
	f.Add("a{b=\"} \"} +Inf\na{ 7\na -1\na 3")
	f.Fuzz(func(t *testing.T, text string) {
		if share := metrics(text).meanFraction("a"); !(share >= 0 && share <= 1) {
			t.Errorf("got a share of %v", share)
		}
	})
}
