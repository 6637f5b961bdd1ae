package models

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

const providerKey = "sk-provider-0123456789abcdef"

// provider is a mock of a hosted API with the one model "frontier". It follows these pages:
//
//   - OpenAI, "Error codes" (platform.openai.com/docs/guides/error-codes): 401 for a wrong key, which the message quotes, and
//     429 with the rate limit's headers. Its API reference: a chat has only the listed parameters, a response names the
//     snapshot that answered, and the headers name the organization.
//   - Anthropic, "Errors" and "Rate limits" (docs.claude.com/en/api): the key is in x-api-key, anthropic-version is required,
//     and a 429 has retry-after.
//   - vLLM, entrypoints/openai/protocol.py: with owned_by "vllm", it takes a cache_salt.
type provider struct {
	*httptest.Server
	owner string

	mu       sync.Mutex
	received []string         // each request that is no GET of the list, as it came
	script   http.HandlerFunc // answers those in its place, unless it is nil
}

func newProvider(t *testing.T, owner string) *provider {
	p := &provider{owner: owner}
	p.Server = httptest.NewServer(p)
	t.Cleanup(p.Close)
	return p
}

func (p *provider) answerWith(script http.HandlerFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.script = script
}

// take returns what has been received since the last call.
func (p *provider) take() (all []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	all, p.received = p.received, nil
	return all
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	script, id := p.script, len(p.received)
	if dump, _ := httputil.DumpRequest(r, true); !strings.HasPrefix(r.URL.Path, "/v1/models") {
		p.received = append(p.received, strings.ReplaceAll(string(dump), "\r", ""))
	}
	p.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Openai-Organization", "org-secret")
	key, isAnthropics := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), r.URL.Path == "/v1/messages"
	if isAnthropics {
		key = r.Header.Get("X-Api-Key")
	}
	body, _ := io.ReadAll(r.Body)
	var request struct {
		Model  string
		Stream bool
		Salt   string `json:"cache_salt"`
	}
	_ = json.Unmarshal(body, &request)
	switch {
	case !strings.HasPrefix(r.URL.Path, "/v1/"):
		refuse(w, http.StatusNotFound, "Invalid URL")
	case key != providerKey:
		refuse(w, http.StatusUnauthorized, "Incorrect API key provided: "+key)
	case r.URL.Path == "/v1/models":
		fmt.Fprintf(w, `{"object":"list","data":[{"id":"frontier","owned_by":%q},{"id":"other"}]}`, p.owner)
	case strings.HasPrefix(r.URL.Path, "/v1/models/"), r.Method == http.MethodPost && request.Model != "frontier":
		refuse(w, http.StatusNotFound, "The model does not exist")
	case script != nil:
		script(w, r)
	case request.Salt != "" && p.owner != "vllm":
		refuse(w, http.StatusBadRequest, "Unrecognized request argument supplied: cache_salt")
	case isAnthropics && r.Header.Get("Anthropic-Version") == "":
		refuse(w, http.StatusBadRequest, "anthropic-version: header is required")
	case strings.HasPrefix(r.URL.Path, "/v1/responses"):
		response := fmt.Sprintf(`{"id":"resp_%d","model":"frontier-2027","output":[{"type":"reasoning","id":"rs_%[1]d","summary":[]}]}`, id)
		if request.Stream {
			w.Header().Set("Content-Type", "text/event-stream")
			response = "event: response.completed\n" + `data: {"type":"response.completed","response":` + response + "}\n\n"
		}
		fmt.Fprint(w, response)
	case request.Stream:
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, `data: {"model":"frontier-2027","choices":[{"delta":{"content":"Hi"},"finish_reason":"stop"}]}`+"\n\n"+
			`data: {"choices":[],"usage":{"prompt_tokens":70,"completion_tokens":30}}`+"\n\ndata: [DONE]\n\n")
	default:
		fmt.Fprint(w, `{"model":"frontier-2027","choices":[{"message":{"content":"Hi"}}],"usage":{"prompt_tokens":70,"completion_tokens":30}}`)
	}
}

func refuse(w http.ResponseWriter, status int, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"error":{"message":%q,"type":"invalid_request_error"}}`, message)
}

// flags are those of models add for the provider's model.
func (p *provider) flags(name string, more ...string) []string {
	return append([]string{"models", "add", name, "--url", p.URL + "/v1", "--upstream-name", "frontier", "--secret", "KEY"}, more...)
}

func setModelSecret(t *testing.T, s *harness.Server, name, value string) {
	cmd := s.Command(t.Context(), "secrets", "set", name, "--tenant", "models")
	cmd.Stdin = strings.NewReader(value + "\n")
	harness.Run(cmd).OK(t)
}

// reply is a whole response.
type reply struct {
	status int
	header http.Header
	body   string
}

func (r reply) String() string { return fmt.Sprint(r.status, " ", r.body) }

// send makes a request with a literal body. header has pairs of a name and a value.
func (c cacheCaller) send(route, body string, header ...string) reply {
	c.t.Helper()
	method, path, _ := strings.Cut(route, " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(body))
	harness.Must(c.t, err)
	r.Header.Set("Authorization", "Bearer "+c.key)
	for r.Close = true; len(header) > 0; header = header[2:] {
		r.Header.Set(header[0], header[1])
	}
	resp, err := http.DefaultTransport.RoundTrip(r)
	harness.Must(c.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	harness.Must(c.t, err)
	return reply{resp.StatusCode, resp.Header, string(text)}
}

// chat sends a greeting. more has further fields, with a comma before each.
func (c cacheCaller) chat(model string, more ...string) reply {
	c.t.Helper()
	return c.send("POST "+chatCompletions, fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":"Hello"}]%s}`, model, cmp.Or(more...)))
}
