package openai_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// BenchmarkSelector measures what a selector adds to a request whose preferred model is awake: the difference between
// the figures of selector and gpupool. If GPUPOOL_BASELINE is the path of another gpupool, its relay is measured too.
//
//	go test ./internal/models/openai -run '^$' -bench Selector -benchtime 1x
func BenchmarkSelector(b *testing.B) {
	direct, plain := startGpupool(b, "gpupool", buildGpupool(b), nil)
	api, err := client.New(plain.url, plain.adminToken)
	check(b, err)
	for _, spec := range []apitype.ModelSpec{
		{Name: "stand-in", Command: []string{"sleep", "3600"}, TTL: "1h"}, // A TTL keeps it from being prewarmed.
		{Name: "chat", Targets: []string{plain.model, "stand-in"}},
	} {
		_, err = api.PutModel(b.Context(), spec)
		check(b, err)
	}
	defer func() { check(b, api.DeleteModel(b.Context(), "chat")) }() // It would keep its targets.
	key, err := api.MakeToken(b.Context(), apitype.TokenSpec{Role: "inference",
		Limits: &apitype.TokenLimits{Models: []string{"chat"}, RequestsPerMinute: 1e9, TokensPerMinute: 1e9}})
	check(b, err)

	routes := []route{direct, plain, {name: "selector", url: plain.url, token: key.Token, model: "chat", pid: plain.pid}}
	if path := os.Getenv("GPUPOOL_BASELINE"); path != "" {
		_, baseline := startGpupool(b, "baseline", path, nil)
		routes = append(routes, baseline)
	}
	b.Run("cpu", func(b *testing.B) { benchmarkCPU(b, routes[1:]) })
	for _, size := range []int{100, 100_000} {
		b.Run(fmt.Sprintf("ttft/prompt=%dB", size), func(b *testing.B) { benchmarkTTFT(b, routes, size) })
	}
}

// benchmarkCPU reports each proxy's CPU time for a request, which other load on the host disturbs less than its latency.
func benchmarkCPU(b *testing.B, routes []route) {
	const rounds, requests = 20, 150
	spent := make([]time.Duration, len(routes))
	for range rounds * b.N {
		for _, i := range rand.Perm(len(routes)) {
			r, before := routes[i], proc.CPUTime(routes[i].pid)
			for range requests {
				body := fmt.Sprintf(`{"model":%q,"stream":true,"messages":[{"role":"user","content":"%d"}]}`, r.model, rand.Int())
				resp, err := r.post(b.Context(), "/v1/chat/completions", "application/json", strings.NewReader(body))
				check(b, err)
				_, err = io.Copy(io.Discard, resp.Body)
				check(b, errors.Join(err, resp.Body.Close()))
			}
			spent[i] += proc.CPUTime(r.pid) - before
		}
	}
	b.ReportMetric(0, "ns/op")
	for i, r := range routes {
		b.ReportMetric(spent[i].Seconds()*1000/float64(rounds*requests*b.N), r.name+"-cpu-ms")
	}
}
