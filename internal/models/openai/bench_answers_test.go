package openai_test

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// someWord returns a token of ordinary text, as it stands in JSON.
func someWord(i int) string {
	words := [...]string{"The", " scheduler", " wakes", " a", " model", ",", " and", " says", ` \"`, "ready", `\"`, " to", " the", " café", ".", `\n\n`}
	return words[i%len(words)]
}

// answerLikeVLLM streams 50 tokens a second, in events with the fields of vLLM's.
func answerLikeVLLM(w http.ResponseWriter, r *http.Request, tokens int, token func(i int) string) {
	const (
		start  = `data: {"id":"chatcmpl-8f0c1d6e5b7a4c39a2e4f6071b3d5c9e","object":"chat.completion.chunk","created":1767199415,"model":"/its/own.name",`
		choice = `"choices":[{"index":0,"delta":{"content":"%s","reasoning":null},"logprobs":null,"finish_reason":%s,"token_ids":null}]}` + "\n\n"
	)
	w.Header().Set("Content-Type", "text/event-stream")
	step := time.Tick(20 * time.Millisecond)
	for i := range tokens - 1 {
		fmt.Fprintf(w, start+choice, token(i), "null")
		if http.NewResponseController(w).Flush() != nil || r.Context().Err() != nil {
			return
		}
		<-step
	}
	fmt.Fprintf(w, start+choice, token(tokens-1), `"length"`)
	fmt.Fprintf(w, start+`"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":%d}}`+"\n\ndata: [DONE]\n\n", tokens)
}

// benchmarkAnswers reports the tokens of 30 long answers that each proxy relays in a second of CPU time. The proxies run
// at the same time, so that other load hits them equally.
func benchmarkAnswers(b *testing.B, routes []route) { relayAnswers(b, routes, 30) }

// benchmarkBusy is benchmarkAnswers with 200 streams. The proxies take turns: together they would overload two cores, and
// a proxy that waits for the CPU gathers tokens by itself.
func benchmarkBusy(b *testing.B, routes []route) {
	for _, r := range routes {
		relayAnswers(b, []route{r}, 200)
	}
}

func relayAnswers(b *testing.B, routes []route, streams int) {
	const tokens = 1000
	before := make([]time.Duration, len(routes))
	for i, r := range routes {
		before[i] = proc.CPUTime(r.pid)
	}
	var readers sync.WaitGroup
	for range streams {
		for _, r := range routes {
			body := fmt.Sprintf(`{"model":%q,"stream":true,"user":"like vLLM","max_tokens":%d,"messages":[{"role":"user","content":"Hello"}]}`, r.model, tokens)
			resp, err := r.post(b.Context(), "/v1/chat/completions", "application/json", strings.NewReader(body))
			check(b, err)
			readers.Go(func() {
				defer resp.Body.Close()
				if text, err := io.ReadAll(resp.Body); strings.Count(string(text), `"content":`) != tokens {
					b.Errorf("a stream ended early: %v", err)
				}
			})
		}
	}
	readers.Wait()
	b.ReportMetric(0, "ns/op")
	for i, r := range routes {
		b.ReportMetric(float64(streams*tokens)/(proc.CPUTime(r.pid)-before[i]).Seconds(), r.name+"-tokens/core-s")
	}
}

// tlsSetup is a server's configuration file, its certificate's and key's files, and a client that trusts it.
type tlsSetup struct {
	config, cert, key string
	client            *http.Client
}

// startWithTLS starts gpupool, and the baseline and llama-swap if there are any, with the certificate of httptest.
func startWithTLS(b *testing.B, program string, http2 bool) []route {
	lender := httptest.NewUnstartedServer(nil)
	lender.EnableHTTP2 = http2
	lender.StartTLS()
	b.Cleanup(lender.Close)
	key, err := x509.MarshalPKCS8PrivateKey(lender.TLS.Certificates[0].PrivateKey)
	check(b, err)
	dir := b.TempDir()
	write := func(name string, content []byte) string {
		check(b, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	secure := &tlsSetup{client: lender.Client(), cert: write("cert.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: lender.Certificate().Raw}))}
	secure.key = write("key.pem", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	secure.config = write("config.yaml", fmt.Appendf(nil, "server: {tls: {cert: %q, key: %q}}", secure.cert, secure.key))

	return startProxies(b, program, secure)[1:]
}
