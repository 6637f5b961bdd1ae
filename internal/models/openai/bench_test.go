package openai_test

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// tokenInterval is the pace of the mock engine's long streams.
const tokenInterval = 200 * time.Millisecond

// route is a way to reach the mock engine: directly, or through a proxy that is process pid.
type route struct {
	name, url, token, model string
	adminToken              string
	pid                     int
	client                  *http.Client // nil for the default
}

// BenchmarkProxy measures what the real gpupool serve adds to direct calls of a mock engine. If LLAMA_SWAP
// is the path of llama-swap, it is measured in the same run and in front of the same engine, without API
// keys or filters. So is nginx. The host has 2,000 more processes, and the engine closes each connection after one
// response, as vLLM does with those that are idle for 5 s. Memory is read from Linux's /proc.
// If GPUPOOL_BASELINE is the path of another gpupool, that is measured too.
//
//	LLAMA_SWAP=… go test ./internal/models/openai -run '^$' -bench Proxy -benchtime 1x
func BenchmarkProxy(b *testing.B) {
	program := buildGpupool(b)
	routes := startProxies(b, program, nil)
	routes = append(routes, startNginx(b, routes[0]))
	for range 2000 {
		startProcess(b, "sleep", "3600")
	}
	for _, size := range []int{100, 100_000} {
		b.Run(fmt.Sprintf("ttft/prompt=%dB", size), func(b *testing.B) { benchmarkTTFT(b, routes, size) })
	}
	b.Run("answers/http", func(b *testing.B) { benchmarkAnswers(b, routes[1:]) })
	b.Run("answers/busy", func(b *testing.B) { benchmarkBusy(b, routes[1:]) })
	for _, protocol := range []string{"https", "h2"} {
		b.Run("answers/"+protocol, func(b *testing.B) { benchmarkAnswers(b, startWithTLS(b, program, protocol == "h2")) })
		b.Run("answers/"+protocol+"-busy", func(b *testing.B) { benchmarkBusy(b, startWithTLS(b, program, protocol == "h2")) })
	}
	for _, streams := range []int{1, 8, 30, 500} {
		for _, r := range routes {
			b.Run(fmt.Sprintf("delay/streams=%d/%s", streams, r.name), func(b *testing.B) { benchmarkDelay(b, r, streams) })
		}
	}
	for _, r := range routes[1:] {
		b.Run("tokens/"+r.name, func(b *testing.B) { benchmarkTokens(b, r) })
		b.Run("upload/"+r.name, func(b *testing.B) { benchmarkUpload(b, r) })
		b.Run("streams/"+r.name, func(b *testing.B) { benchmarkStreams(b, r) })
	}
}

// startProxies returns the direct route, gpupool, and the peers that the environment names.
func startProxies(b *testing.B, program string, secure *tlsSetup) []route {
	direct, proxy := startGpupool(b, "gpupool", program, secure)
	routes := []route{direct, proxy}
	if path := os.Getenv("GPUPOOL_BASELINE"); path != "" {
		_, baseline := startGpupool(b, "baseline", path, secure)
		routes = append(routes, baseline)
	}
	if path := os.Getenv("LLAMA_SWAP"); path != "" {
		routes = append(routes, startLlamaSwap(b, path, direct, secure))
	}
	return routes
}

// benchmarkTTFT takes the routes in a new order in each round, so that other load hits them equally.
func benchmarkTTFT(b *testing.B, routes []route, promptBytes int) {
	const rounds = 1000
	prompt := strings.Repeat("word ", promptBytes/5)
	samples := make([][]time.Duration, len(routes))
	for range rounds * b.N {
		for _, i := range rand.Perm(len(routes)) {
			body := fmt.Sprintf(`{"model":%q,"stream":true,"user":"close","messages":[{"role":"user","content":%q}]}`, routes[i].model, prompt)
			time.Sleep(time.Millisecond) // The previous proxy finishes its bookkeeping.
			began := time.Now()
			resp, err := routes[i].post(b.Context(), "/v1/chat/completions", "application/json", strings.NewReader(body))
			check(b, err)
			lines := bufio.NewReader(resp.Body)
			_, err = lines.ReadString('\n')
			samples[i] = append(samples[i], time.Since(began))
			check(b, err)
			_, err = io.Copy(io.Discard, lines)
			check(b, err)
			resp.Body.Close()
		}
	}
	median := func(i int) float64 {
		slices.Sort(samples[i])
		return samples[i][len(samples[i])/2].Seconds() * 1000
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(0), "direct-ms")
	for i := 1; i < len(routes); i++ {
		b.ReportMetric(median(i)-median(0), routes[i].name+"-added-ms")
	}
}

// benchmarkTokens reports the tokens that the proxy relays in a second of CPU time. Each arrives by itself.
func benchmarkTokens(b *testing.B, r route) {
	const streams, tokens = 500, 100
	before := proc.CPUTime(r.pid)
	var readers sync.WaitGroup
	for range streams {
		body := fmt.Sprintf(`{"model":%q,"stream":true,"user":"paced","max_tokens":%d}`, r.model, tokens)
		resp, err := r.post(b.Context(), "/v1/chat/completions", "application/json", strings.NewReader(body))
		check(b, err)
		readers.Go(func() {
			defer resp.Body.Close()
			if text, err := io.ReadAll(resp.Body); strings.Count(string(text), "delta") != tokens {
				b.Errorf("a stream ended early: %v", err)
			}
		})
	}
	readers.Wait()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(streams*tokens/(proc.CPUTime(r.pid)-before).Seconds(), "tokens/core-s")
}

// benchmarkUpload reports how far a 100 MB form raises the proxy's peak resident memory.
func benchmarkUpload(b *testing.B, r route) {
	check(b, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", r.pid), []byte("5"), 0)) // resets the peak
	before := r.memoryMiB(b, "VmRSS")
	for range b.N {
		body, contentType := form(100e6, r.model)
		resp, err := r.post(b.Context(), "/v1/audio/transcriptions", contentType, body)
		check(b, err)
		resp.Body.Close()
	}
	b.ReportMetric(before, "before-MiB")
	b.ReportMetric(r.memoryMiB(b, "VmHWM")-before, "peak-added-MiB")
}

// benchmarkStreams reports the proxy's resident memory during 1,000 concurrent streams.
func benchmarkStreams(b *testing.B, r route) {
	const streams = 1000
	b.ReportMetric(0, "ns/op")
	ctx, stop := context.WithCancel(b.Context())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()
	for range streams {
		body := fmt.Sprintf(`{"model":%q,"stream":true,"user":"paced","max_tokens":1000000}`, r.model)
		resp, err := r.post(ctx, "/v1/chat/completions", "application/json", strings.NewReader(body))
		check(b, err)
		readers.Go(func() {
			defer resp.Body.Close()
			if _, err := io.Copy(io.Discard, resp.Body); ctx.Err() == nil {
				b.Errorf("a stream ended early: %v", err)
			}
		})
	}
	began := time.Now()
	for _, at := range []time.Duration{10 * time.Second, 20 * time.Second, 30 * time.Second} {
		time.Sleep(at - time.Since(began))
		b.ReportMetric(r.memoryMiB(b, "VmRSS"), fmt.Sprintf("at-%s-MiB", at))
	}
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (r route) post(ctx context.Context, path, contentType string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.url+path, body)
	if err != nil {
		return nil, err
	}
	req.Header = http.Header{"Content-Type": {contentType}, "Authorization": {"Bearer " + r.token}}
	resp, err := cmp.Or(r.client, http.DefaultClient).Do(req)
	if err == nil && resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		text, _ := io.ReadAll(resp.Body)
		return nil, fmt.Errorf("%s: status %d: %s", r.name, resp.StatusCode, text)
	}
	return resp, err
}

func (r route) memoryMiB(b *testing.B, field string) (kib float64) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", r.pid))
	check(b, err)
	_, value, _ := strings.Cut(string(status), field+":")
	_, err = fmt.Sscan(value, &kib)
	check(b, err)
	return kib / 1024
}

// startProcess runs a program until the benchmark ends.
func startProcess(b *testing.B, args ...string) (pid int) {
	cmd := exec.Command(args[0], args[1:]...)
	check(b, cmd.Start())
	b.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
	return cmd.Process.Pid
}

func retry(b *testing.B, try func() error) {
	b.Helper()
	deadline := time.Now().Add(time.Minute)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			b.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// buildGpupool builds gpupool, unless GPUPOOL is its path.
func buildGpupool(b *testing.B) (program string) {
	if program = os.Getenv("GPUPOOL"); program == "" {
		program = filepath.Join(b.TempDir(), "gpupool")
		if out, err := exec.Command("go", "build", "-o", program, "../../../cmd/gpupool").CombinedOutput(); err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
	}
	return program
}

// startGpupool starts a server and its mock engine. With a nil secure, it serves plain HTTP.
func startGpupool(b *testing.B, name, program string, secure *tlsSetup) (direct, proxy route) {
	data := filepath.Join(b.TempDir(), "data")
	args, env := []string{program, "serve", "--fake", "1xH100-80GB", "--data", data, "--listen", "127.0.0.1:0"}, os.Environ()
	proxy = route{name: name, model: "m", client: http.DefaultClient}
	if secure != nil {
		args, env, proxy.client = append(args, "--config", secure.config), append(env, "SSL_CERT_FILE="+secure.cert), secure.client
	}
	proxy.pid = startProcess(b, args...)
	retry(b, func() error {
		server, err := datadir.Find(data)
		proxy.url = server.URL
		return err
	})
	token, err := os.ReadFile(filepath.Join(data, datadir.AdminToken))
	check(b, err)
	proxy.token = strings.TrimSpace(string(token))
	api, err := client.New(proxy.url, proxy.token, client.WithRetry(time.Minute), client.WithHTTPClient(proxy.client))
	check(b, err)
	self, err := os.Executable()
	check(b, err)
	_, err = api.PutModel(b.Context(), apitype.ModelSpec{Name: proxy.model, Parallel: 10_000, Command: []string{self}, Env: []string{"ENGINE_DOUBLE=1"}})
	check(b, err)
	key, err := api.MakeToken(b.Context(), apitype.TokenSpec{Role: "inference",
		Limits: &apitype.TokenLimits{Models: []string{proxy.model}, RequestsPerMinute: 1e9, TokensPerMinute: 1e9}})
	check(b, err)
	proxy.adminToken, proxy.token = proxy.token, key.Token
	b.Cleanup(func() { // Workers outlive their server.
		for _, args := range [][]string{{"models", "remove", proxy.model}, {"cancel", "--wait", "1"}} {
			cmd := exec.Command(program, args...)
			cmd.Env = slices.Concat(env, []string{"GPUPOOL_SERVER=" + proxy.url, "GPUPOOL_TOKEN=" + proxy.adminToken})
			_ = cmd.Run() // The removal may have ended the worker already.
		}
	})
	resp, err := proxy.post(b.Context(), "/models/m/state", "", nil)
	check(b, err)
	defer resp.Body.Close()
	var engine struct{ Port int }
	check(b, json.NewDecoder(resp.Body).Decode(&engine))
	return route{name: "direct", url: fmt.Sprintf("http://127.0.0.1:%d", engine.Port), model: "/its/own.name"}, proxy
}

func startLlamaSwap(b *testing.B, program string, direct route, secure *tlsSetup) route {
	config := filepath.Join(b.TempDir(), "config.yaml")
	check(b, os.WriteFile(config, fmt.Appendf(nil, "models: {%q: {cmd: sleep 3600, proxy: %q, concurrencyLimit: 2000}}", direct.model, direct.url), 0o600))
	address := hosttest.FreeAddress(b)
	r, args := route{name: "llama-swap", url: "http://" + address, model: direct.model}, []string{program, "-config", config, "-listen", address}
	if secure != nil {
		r.url, r.client, args = "https://"+address, secure.client, append(args, "-tls-cert-file", secure.cert, "-tls-key-file", secure.key)
	}
	r.pid = startProcess(b, args...)
	return awaitRoute(b, r)
}

func startNginx(b *testing.B, direct route) route {
	dir, address := b.TempDir(), hosttest.FreeAddress(b)
	check(b, os.WriteFile(filepath.Join(dir, "conf"), fmt.Appendf(nil, `daemon off; master_process off; pid pid; events { worker_connections 4000; }
		http { access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
		client_max_body_size 0; proxy_buffering off; server { listen %s; location / { proxy_pass %s; } } }`, address, direct.url), 0o600))
	pid := startProcess(b, "prlimit", "--nofile=4000", "/usr/sbin/nginx", "-p", dir, "-c", "conf", "-e", "stderr")
	return awaitRoute(b, route{name: "nginx", url: "http://" + address, model: direct.model, pid: pid})
}

func awaitRoute(b *testing.B, r route) route {
	retry(b, func() error {
		body := fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":"Hello"}]}`, r.model)
		resp, err := r.post(b.Context(), "/v1/chat/completions", "application/json", strings.NewReader(body))
		if err == nil {
			resp.Body.Close()
		}
		return err
	})
	return r
}
