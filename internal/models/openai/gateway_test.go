package openai_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// They carry the model name that the client used.
func TestResponsesArePassedThrough(t *testing.T) {
	m := model("small")
	m.Aliases = []string{"org/small"}
	w := start(t, 1, m)
	for _, c := range []struct{ path, body, want string }{
		{"/v1/chat/completions", `{"model":"small"}`, `"model":"small","choices":[{"index":0,"message":{"role":"assistant","content":"la la la "}`},
		{"/v1/chat/completions", `{"model":"org/small"}`, `"model":"org/small"`},
		{"/v1/embeddings", `{"model":"small","input":"x"}`, `"embedding":[0.5]`},
		{"/models/small/v1/chat/completions", `{"model":"small"}`, `"content":"la la la "`},
		{"/models/org/small/v1/embeddings", `{}`, `"embedding":[0.5]`},
	} {
		if status, got := w.ask(c.path, c.body); status != 200 || !strings.Contains(got, c.want) {
			t.Errorf("%s %s: got %d %s, want %s", c.path, c.body, status, got, c.want)
		}
	}
	status, plain := w.ask("/v1/chat/completions", `{"model":"small","stream":true}`)
	want := ""
	for i := range 3 {
		want += fmt.Sprintf("data: {\"id\":\"x\",\"object\":\"chat.completion.chunk\",\"model\":\"small\",\"choices\":[{\"index\":0,\"delta\":{\"content\":\"%d \"}}]}\n\n", i)
	}
	if want += "data: [DONE]\n\n"; status != 200 || plain != want {
		t.Errorf("a stream: got %d\n%s\nwant\n%s", status, plain, want)
	}
	if _, got := w.ask("/v1/chat/completions", `{"model":"small","stream":true,"stream_options":{"include_usage":true}}`); !strings.Contains(got, `"completion_tokens":3`) {
		t.Errorf("the requested usage is missing: %s", got)
	}
	w.stop()
	close(w.used)
	tokens := 0
	for u := range w.used {
		if tokens += u.PromptTokens + u.OutputTokens; u.Tenant != "ann" || u.Model != "small" || u.Error != "" {
			t.Errorf("got usage %+v", u)
		}
	}
	if want := 5*(7+3) + 2*3; tokens != want {
		t.Errorf("%d tokens were counted, want %d", tokens, want)
	}
}

// refused is an error as OpenAI's clients read it.
type refused struct {
	Error struct{ Message, Type, Param, Code string }
}

// Every error has OpenAI's format, and advises the client.
func TestErrors(t *testing.T) {
	secret := model("secret")
	secret.Tenants = []string{"bob"}
	w := start(t, 1, model("qwen-7b"), secret)
	const chat = "/v1/chat/completions"
	for _, c := range []struct {
		path, body string
		status     int
		code, says string
	}{
		{chat, `{"model":"qwen7b"}`, 404, "model_not_found", "did you mean qwen-7b?"},
		{chat, `{"model":"secret"}`, 404, "model_not_found", "there is no model"},
		{chat, `{"model":"zzzzzzzzzzzz"}`, 404, "model_not_found", "there are qwen-7b"},
		{chat, `{"messages":[]}`, 400, "missing_model", "names no model"},
		{chat, `{"model":7}`, 400, "invalid_type", "model: expected a string, got 7"},
		{chat, `{"model":`, 400, "", "expected a JSON object"},
		{chat, `null`, 400, "", "expected a JSON object"},
		{chat, `{"model":"qwen-7b"} {}`, 400, "", "more after its closing"},
		{chat, `{"model":"qwen-7b","x":` + strings.Repeat("[", 1<<20), 400, "", "max depth"},
		{chat, ``, 400, "missing_model", "names no model"},
		{chat, `{"model":"qwen-7b","user":"too long"}`, 400, "context_length_exceeded", "maximum context length is 10"},
		{chat, `{"model":"qwen-7b","user":"too long","stream":true}`, 400, "context_length_exceeded", "maximum context length is 10"},
		{"/models/nobody/v1/chat/completions", `{}`, 404, "model_not_found", "there is no model"},
	} {
		status, got := w.ask(c.path, c.body)
		var e refused
		if err := json.Unmarshal([]byte(got), &e); err != nil || status != c.status || e.Error.Code != c.code || !strings.Contains(e.Error.Message, c.says) || e.Error.Type == "" {
			t.Errorf("%s: got %d %s, want %d %s %q", c.body[:min(len(c.body), 80)], status, got, c.status, c.code, c.says)
		}
	}
}

func TestRetryWhileModelsAreLoading(t *testing.T) {
	g := &openai.Gateway{Endpoint: endpoint.New(endpoint.Options{}), Limits: &openai.Limits{}}
	w := httptest.NewRecorder()
	g.ServeInference(w, httptest.NewRequest(http.MethodPost, "/v1/chat/completions", strings.NewReader(`{"model":"m"}`)), openai.Caller{})
	if w.Code != http.StatusServiceUnavailable || w.Header().Get("Retry-After") != "1" {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

// Before the first byte, the request is retried on a new engine. After it, the stream ends with an error.
func TestEngineDies(t *testing.T) {
	m := model("m")
	m.Env = append(m.Env, "MARK="+filepath.Join(t.TempDir(), "mark"))
	w := start(t, 1, m)
	if status, got := w.ask("/v1/chat/completions", `{"model":"m","user":"die once"}`); status != 200 || !strings.Contains(got, "la la") {
		t.Errorf("an engine that died first: got %d %s", status, got)
	}
	status, got := w.ask("/v1/chat/completions", `{"model":"m","user":"die in the middle","stream":true}`)
	events := strings.Split(strings.TrimSpace(got), "\n\n")
	var e refused
	if last, is := strings.CutPrefix(events[len(events)-1], "data: "); status != 200 || !is || json.Unmarshal([]byte(last), &e) != nil || !strings.Contains(e.Error.Message, "in the middle") || len(events) != 3 {
		t.Errorf("an engine that died in the middle: got %d\n%s", status, got)
	}
}

// state reads the mock engine's counters.
type state struct{ PID, Busy, Asked int }

func (w *world) state(name string) (s state) {
	w.t.Helper()
	if status, got := w.ask("/models/"+name+"/state", "{}"); status != 200 || json.Unmarshal([]byte(got), &s) != nil {
		w.t.Fatalf("the engine's state: %d %s", status, got)
	}
	return s
}

// A client that disconnects frees its slot at once, and a stalled one blocks no other.
func TestClientLeaves(t *testing.T) {
	hosttest.Long(t)
	m := model("m")
	m.Parallel = 1
	w := start(t, 1, m)
	ctx, leave := context.WithCancel(t.Context())
	resp := w.open(ctx, "/v1/chat/completions", `{"model":"m","stream":true,"user":"hang"}`)
	if line, err := bufio.NewReader(resp.Body).ReadString('\n'); err != nil || !strings.HasPrefix(line, "data: ") {
		t.Fatalf("got %q, %v", line, err)
	}
	leave()
	resp.Body.Close()
	if status, got := w.ask("/v1/chat/completions", `{"model":"m"}`); status != 200 {
		t.Errorf("next request: got %d %s", status, got)
	}
	slow := w.open(t.Context(), "/v1/chat/completions", `{"model":"m","stream":true,"max_tokens":100000}`) // 12 MB, and nobody reads
	defer slow.Body.Close()
	if status, got := w.ask("/v1/chat/completions", `{"model":"m"}`); status != 200 {
		t.Errorf("request while another client is stalled: got %d %s", status, got)
	}
	b, err := io.ReadAll(slow.Body)
	if n := strings.Count(string(b), "\n\n"); err != nil || n != 100_001 {
		t.Errorf("the slow client got %d events, %v", n, err)
	}
}

// TestRestart: a server that starts again finds its engines alive, and streams of the one before end with an error.
func TestRestart(t *testing.T) {
	models := []resolve.Model{model("a"), model("b")}
	w := start(t, 2, models...)
	before := map[string]int{"a": w.state("a").PID, "b": w.state("b").PID}
	resp := w.open(t.Context(), "/v1/chat/completions", `{"model":"a","stream":true,"user":"hang"}`)
	defer resp.Body.Close()
	said := bufio.NewReader(resp.Body)
	if _, err := said.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	go w.stop()
	if rest, err := io.ReadAll(said); err != nil || !strings.Contains(string(rest), `data: {"error":{"message":"the server is stopping`) {
		t.Errorf("the stream ended with %q, %v", rest, err)
	}
	w.stop()
	w.serve(models...)
	for name, pid := range before {
		if now := w.state(name).PID; now != pid {
			t.Errorf("engine %s was process %d, and is %d", name, pid, now)
		}
	}
}

// TestManyAtOnce: 200 clients ask ten models on three slices, and each is answered.
func TestManyAtOnce(t *testing.T) {
	var models []resolve.Model
	for i := range 10 {
		models = append(models, model(fmt.Sprint("m", i)))
	}
	w := start(t, 3, models...)
	var all sync.WaitGroup
	for i := range 200 {
		all.Go(func() {
			status, got := w.ask("/v1/chat/completions", fmt.Sprintf(`{"model":"m%d","stream":%t,"max_tokens":20}`, i%10, i%3 > 0))
			if status != 200 || i%3 > 0 && !strings.HasSuffix(got, "data: [DONE]\n\n") {
				t.Errorf("client %d: got %d %s", i, status, got)
			}
		})
	}
	all.Wait()
}

// Rate limits apply to each tenant, with an accurate Retry-After.
func TestLimits(t *testing.T) {
	w := start(t, 1, model("m"))
	w.limits.MaxInFlight, w.limits.TokensPerMinute = 1, 60
	resp := w.open(t.Context(), "/v1/chat/completions", `{"model":"m","stream":true,"user":"hang","max_tokens":3}`)
	if _, err := bufio.NewReader(resp.Body).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if status, got := w.ask("/v1/chat/completions", `{"model":"m"}`); status != 429 || !strings.Contains(got, "limits.model_requests") {
		t.Errorf("second concurrent request: got %d %s", status, got)
	}
	if u := <-w.used; !u.Unserved() {
		t.Errorf("the refusal counts as %+v", u)
	}
	w.limits.MaxInFlight, w.limits.MaxBodyBytes = 0, 1<<20
	if status, got := w.ask("/v1/chat/completions", `{"model":"m","user":"`+strings.Repeat("x", 1<<20)+`"}`); status != 429 || !strings.Contains(got, "over 1 MiB for this key") {
		t.Errorf("body over the buffer limit: got %d %s", status, got)
	}
	w.limits.MaxInFlight = 1
	resp.Body.Close()
	if u := <-w.used; u.PromptTokens != 11 {
		t.Errorf("disconnected client: %d prompt tokens were counted", u.PromptTokens)
	}
	const in = `{"model":"m","max_tokens":113}` // 120 tokens
	status, got := w.ask("/v1/chat/completions", in)
	for strings.Contains(got, "limits.model_requests") { // the first is told of before it is counted out
		<-w.used
		status, got = w.ask("/v1/chat/completions", in)
	}
	if status != 200 {
		t.Errorf("within the limit: got %d %s", status, got)
	}
	<-w.used
	again := w.open(t.Context(), "/v1/chat/completions", `{"model":"m"}`)
	defer again.Body.Close()
	if after := again.Header.Get("Retry-After"); again.StatusCode != http.StatusTooManyRequests || after < "5" || after > "76" || len(after) != 2 {
		t.Errorf("beyond the limit: got %d, Retry-After %s", again.StatusCode, after)
	}
}
