package openai_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// BenchmarkRemote is BenchmarkProxy for a remote model, which is the mock engine on loopback. LLAMA_SWAP is the path of llama-swap,
// which has it as a peer. LITELLM is that of LiteLLM's proxy, which runs with one worker and no database.
//
//	LLAMA_SWAP=… LITELLM=… go test ./internal/models/openai -run '^$' -bench Remote -benchtime 1x
func BenchmarkRemote(b *testing.B) {
	direct, proxy := startGpupool(b, "gpupool", buildGpupool(b), nil)
	api, err := client.New(proxy.url, proxy.adminToken)
	check(b, err)
	proxy.model = "cloud"
	_, err = api.PutModel(b.Context(), apitype.ModelSpec{Name: proxy.model, URL: direct.url, UpstreamName: direct.model, Tenants: []string{"default"}})
	check(b, err)
	key, err := api.MakeToken(b.Context(), apitype.TokenSpec{Role: "inference", Tenant: "default",
		Limits: &apitype.TokenLimits{RequestsPerMinute: 1e9, TokensPerMinute: 1e9, TokensPerMonth: 1e12}})
	check(b, err)
	proxy.token = key.Token
	routes := []route{direct, proxy}

	start := func(r route, config string, args func(file, port string) []string) {
		file, address := filepath.Join(b.TempDir(), "config.yaml"), hosttest.FreeAddress(b)
		check(b, os.WriteFile(file, fmt.Appendf(nil, config, direct.url, direct.model), 0o600))
		_, port, _ := net.SplitHostPort(address)
		r.url, r.pid = "http://"+address, startProcess(b, args(file, port)...)
		routes = append(routes, awaitRoute(b, r))
	}
	if path := os.Getenv("LLAMA_SWAP"); path != "" {
		start(route{name: "llama-swap", model: direct.model}, "peers: {cloud: {proxy: %q, models: [%q]}}",
			func(file, port string) []string {
				return []string{path, "-config", file, "-listen", "127.0.0.1:" + port}
			})
	}
	if path := os.Getenv("LITELLM"); path != "" {
		b.Setenv("LITELLM_LOCAL_MODEL_COST_MAP", "True") // It would download its prices.
		start(route{name: "litellm", model: "cloud", token: "sk-bench"},
			`{general_settings: {master_key: sk-bench}, model_list: [{model_name: cloud, litellm_params: {api_base: "%s/v1", model: "openai/%s", api_key: x}}]}`,
			func(file, port string) []string {
				return []string{path, "--config", file, "--host", "127.0.0.1", "--port", port}
			})
	}
	for _, size := range []int{100, 100_000} {
		b.Run(fmt.Sprintf("ttft/prompt=%dB", size), func(b *testing.B) { benchmarkTTFT(b, routes, size) })
	}
	for _, streams := range []int{30, 200} {
		for _, r := range routes[1:] { // They take turns, because LiteLLM fills a core by itself.
			b.Run(fmt.Sprintf("streams=%d/%s", streams, r.name), func(b *testing.B) { relayAnswers(b, []route{r}, streams) })
		}
	}
}
