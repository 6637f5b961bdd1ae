package models

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// remoteTeam is a server with two tenants and a provider's key.
type remoteTeam struct {
	*harness.Server
	ann, bob, admin cacheCaller
}

func newRemoteTeam(t *testing.T, flags ...string) remoteTeam {
	s := harness.Serve(t, "1xH100-80GB", flags...)
	setModelSecret(t, s, "KEY", providerKey)
	ann := newCacheCaller(t.Context(), t, s, "ann")
	return remoteTeam{s, ann, newCacheCaller(t.Context(), t, s, "bob"), cacheCaller{t, openAIClient{ann.url, s.Token()}}}
}

func TestAddChecksARemote(t *testing.T) {
	t.Parallel()
	s, p, gone := newRemoteTeam(t), newProvider(t, "openai"), newProvider(t, "openai")
	gone.Close()
	setModelSecret(t, s.Server, "WRONG", "sk-wrong-0123456789abcdef")
	for _, c := range []struct{ url, more, want string }{
		{p.URL + "/v1", "--secret KEY --upstream-name frontier", "give --for"},
		{p.URL + "/v1", "--secret WRONG --upstream-name frontier --for ann", "status 401 {\"error\":{\"message\":\"Incorrect API key provided: *****"},
		{p.URL + "/v1", "--secret ABSENT --upstream-name frontier --for ann", "gpupool secrets set ABSENT --tenant models"},
		{p.URL + "/v1", "--secret KEY --upstream-name frontir --for ann", `no model "frontir": give --upstream-name one that it lists ("frontier" "other")`},
		{p.URL + "/v2", "--secret KEY --upstream-name frontier --for ann", "Invalid URL"},
		{gone.URL, "--secret KEY --for ann", "connection refused"},
		{p.URL + "/v1/chat/completions", "--for ann", "remove /chat/completions"},
		{"https://host/v1?key=" + providerKey, "--for ann", "without a user, a query"},
		{"host/v1", "--for ann", "expected a URL such as"},
		{p.URL + "/v1", "--for ann --gpus 1 --pinned", "leave out gpus, pinned"},
		{p.URL + "/v1", "--secret KEY --upstream-name frontier --for ann,bob", "--param cache_salt=shared"},
		{p.URL + "/v1", "--secret KEY --upstream-name frontier --for *", "--param cache_salt=shared"},
	} {
		got := s.Run(append([]string{"models", "add", "cloud", "--url", c.url}, strings.Fields(c.more)...)...).Output()
		unittest.Contains(t, c.url+" "+c.more, got, c.want)
		unittest.Equal(t, "it quotes a key", strings.Contains(got, "0123456789abcdef"), false)
	}
	unittest.Contains(t, "models", s.Run("models").Output(), "no models yet")
	p.take()
	t.Log(s.MustRun(p.flags("cloud", "--for", "ann", "--wait")...))
	unittest.Equal(t, "requests beyond the list", p.take(), nil)

	// Each way to a second tenant is checked, and a tenant can be shut out while the remote is down.
	unittest.Contains(t, "set", s.Run("models", "set", "cloud", "--for", "ann,bob").Output(), "cache_salt=shared")
	unittest.Contains(t, "unset", s.Run("models", "set", "cloud", "--unset", "for").Output(), "give --for")
	s.MustRun("models", "set", "cloud", "--for", "*", "--param", "cache_salt=shared")
	unittest.Equal(t, "a shared cache", s.bob.chat("cloud").status, http.StatusOK)
	unittest.Contains(t, "unset", s.Run("models", "set", "cloud", "--unset", "param").Output(), "cache_salt=shared")

	other := newProvider(t, "openai")
	unittest.Contains(t, "another host", s.Run("models", "set", "cloud", "--url", other.URL).Output(), "would send the key")
	s.MustRun("models", "set", "cloud", "--url", other.URL, "--secret", "KEY")
	s.ann.chat("cloud")
	s.MustRun("models", "undo", "cloud")
	s.ann.chat("cloud")
	unittest.Equal(t, "requests before and after the undo", []int{len(other.take()), len(p.take())}, []int{1, 2})
	unittest.Contains(t, "history", s.MustRun("models", "history", "cloud"), other.URL)
	unittest.Contains(t, "export", s.MustRun("models", "export"), "url: "+p.URL+"/v1")
	for _, command := range []string{"unload", "restart", "logs"} {
		unittest.Contains(t, command, s.Run("models", command, "cloud").Output(), "is a remote model")
	}
	s.MustRun("models", "unload", "--all")
	p.Close()
	s.MustRun("models", "set", "cloud", "--for", "ann")
	unittest.Equal(t, "a tenant that was shut out", s.bob.chat("cloud").status, http.StatusNotFound)
}

// Whom a model here was open to says nothing of whose prompts may leave.
func TestARemoteInheritsNoTenants(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	s.MustRun(p.flags("cloud", "--for", "ann")...)
	s.MustRun("models", "add", "auto", "--targets", "cloud", "--for", "bob")
	api, spec := s.Ready(t.Context()), apitype.ModelSpec{Name: "cloud", URL: p.URL, UpstreamName: "frontier", Secrets: []string{"KEY"}}
	_, err := api.PutModel(t.Context(), spec)
	unittest.Contains(t, "a remote that is replaced", err, "")
	spec.Name = "auto"
	_, err = api.PutModel(t.Context(), spec)
	unittest.Contains(t, "the API", err, "give --for")
	set := []string{"models", "set", "auto", "--unset", "targets", "--url", p.URL, "--upstream-name", "frontier", "--secret", "KEY"}
	unittest.Contains(t, "set", s.Run(set...).Output(), "give --for")
	s.MustRun(append(set, "--for", "bob")...)
}

func TestWhatARemoteReceives(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	s.MustRun(p.flags("cloud", "--for", "ann", "--preset", "precise:temperature=0")...)
	private := []string{
		"Cookie", "a=b", "X-Forwarded-For", "10.1.2.3", "Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
		"X-Request-Id", "mine", "User-Agent", "Ann's laptop", "X-Stainless-Os", "Linux", "Openai-Organization", "org-ann", "Idempotency-Key", "1",
		"Gpupool-Via", "ann.example.org", "Anthropic-Beta", "tools-2027",
	}
	const messages = `"messages":[{"role":"user","content":"Grüß\u00e9 <dich>"}]`
	got := s.ann.send("POST /v1/chat/completions?user=ann", `{"model":"precise","stream":true,`+messages+`,"cache_salt":"mine"}`, private...)
	unittest.Equal(t, "answer", got.body, `data: {"model":"precise","choices":[{"delta":{"content":"Hi"},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
	unittest.Equal(t, "the account's name", got.header.Get("Openai-Organization"), "")
	s.ann.send("POST /v1/messages?beta=true", `{"model":"cloud",`+messages+`}`, append(private, "X-Api-Key", s.ann.key)...)
	received := strings.Join(p.take(), "\n\n")
	t.Log("\n" + received)
	unittest.Equal(t, "received", regexp.MustCompile(`Via: [0-9a-f]{16}\n`).ReplaceAllString(received, "Via: HOP\n"), `POST /v1/chat/completions HTTP/1.1
Host: `+p.Listener.Addr().String()+`
Anthropic-Beta: tools-2027
Authorization: Bearer `+providerKey+`
Content-Length: 151
Content-Type: application/json
Gpupool-Via: HOP
User-Agent: gpupool

{"model":"frontier","stream":true,`+messages+`,"stream_options":{"include_usage":true},"temperature":0}

POST /v1/messages HTTP/1.1
Host: `+p.Listener.Addr().String()+`
Anthropic-Beta: tools-2027
Anthropic-Version: 2023-06-01
Authorization: Bearer `+providerKey+`
Content-Length: 81
Content-Type: application/json
Gpupool-Via: HOP
User-Agent: gpupool
X-Api-Key: `+providerKey+`

{"model":"frontier",`+messages+`}`)
	unittest.Equal(t, "another tenant", s.bob.chat("cloud").status, http.StatusNotFound)
	unittest.Contains(t, "usage", s.MustRun("models", "show", "cloud"), "2 requests, 0 failed; 140 tokens in, 60 out")
	unittest.Contains(t, "report", s.MustRun("report"), "200 tokens as their clients or selectors asked")
}

// Cohere's /v2/embed and /v2/rerank, and the /rerank of Text Embeddings Inference, have no usage field.
func TestRemoteWithoutUsageIsEstimated(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	s.MustRun(p.flags("cloud", "--for", "ann")...)
	p.answerWith(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"results":[]}`) })
	body := `{"model":"cloud","query":"` + strings.Repeat("abc ", 1000) + `"}`
	for _, route := range []string{"POST /v1/messages/count_tokens", "POST /v1/rerank"} {
		unittest.Equal(t, route, s.ann.send(route, body).status, http.StatusOK)
	}
	harness.Until(t.Context(), t, "both are counted", func() bool { return strings.Contains(s.MustRun("models", "show", "cloud"), "2 requests") })
	unittest.Contains(t, "usage", s.MustRun("models", "show", "cloud"), "; 1005 tokens in")
}

func TestTenantsShareNothingAtARemote(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "vllm")
	s.MustRun(p.flags("cloud", "--for", "ann,bob")...)
	s.MustRun("models", "add", "auto", "--targets", "cloud")
	salt := func(c cacheCaller, more string) string {
		c.chat("cloud", more)
		return regexp.MustCompile(`"cache_salt":"\w{64}"`).FindString(p.take()[0])
	}
	anns := salt(s.ann, "")
	unittest.Equal(t, "Ann's salts", anns != "" && anns == salt(s.ann, ""), true)
	unittest.Equal(t, "Bob has hers", salt(s.bob, "") == anns || salt(s.bob, ","+anns) == anns, false)
	unittest.Equal(t, "in a large body", salt(s.ann, `,"user":"`+strings.Repeat("a ", 1<<20)+`"`), anns)

	s.ann.send("POST /v1/responses", `{"model":"cloud","input":"Hi"}`)
	s.ann.send("POST /v1/responses", `{"model":"cloud","input":"Hi","stream":true}`)
	const part = `POST /v1/chat/completions "messages":[{"role":"user","content":[`
	owned := []string{
		`GET /v1/responses/resp_0`, `GET /v1/responses/resp_1/input_items`, `DELETE /models/cloud/v1/responses/resp_0`,
		`POST /v1/responses "previous_response_id":"resp_0"`, `POST /v1/responses "input":[{"type":"item_reference","id":"rs_0"}]`,
		`POST /v1/responses "input":[{"id":"rs_1"}]`, `POST /v1/responses/compact "input":[{"type":"reasoning","id":"rs_1","content":[{}]}]`,
	}
	nobodys := []string{
		`GET /models/cloud/v1/files`, `GET /upstream/cloud/v1/models`, `GET /models/cloud/v1/chat/completions`, `GET /v1/audio/voices?model=cloud`,
		`POST /models/cloud/v1/conversations "items":[]`, `POST /models/cloud/v1/responses/../files "a":1`, `POST /v1/images/generations "prompt":"a"`,
		`POST /v1/responses "conversation":"conv_1"`, `POST /v1/responses "Conversation":{"id":"conv_1"}`, `POST /v1/responses "prompt":{"id":"pmpt_1"}`,
		`POST /v1/responses "input":[{"type":"reasoning","id":"rs_unknown","summary":[]}]`, `POST /v1/responses "background":true`,
		`POST /v1/responses "background":true,"stream":true`,
		`POST /v1/responses "input":[{"role":"user","content":[{"type":"input_file","file\u005fid":"file-1"}]}]`,
		`POST /v1/responses "tools":[{"type":"file_search"}]`, `POST /v1/responses "tools":[{"type":"code_interpreter","container":"cntr_1"}]`,
		`POST /v1/responses "tools":[{"type":"code_interpreter","container":{"type":"auto","file_ids":["file-1"]}}]`,
		`POST /v1/messages "container":{"id":"container_1"}`, `POST /v1/messages/count_tokens "container":"container_1"`,
		`POST /v1/messages "messages":[{"role":"user","content":[{"type":"tool_result","content":[{"source":{"type":"file","file_id":"f"}}]}]}]`,
		part + `{"type":"file","file":{"file_id":"file-1"}}]}]`, `POST /v1/chat/completions "messages":[{"role":"assistant","audio":{"id":"a"}}]`,
		`POST /v1/chat/completions "MODEL":"other"`, `POST /v1/chat/completions "models":["other"]`,
	}
	ordinary := []string{
		`POST /v1/chat/completions "tools":[{"type":"function","function":{"name":"f","parameters":{"properties":{"file_id":{}}}}}]`,
		`POST /v1/messages "messages":[{"role":"assistant","content":[{"type":"tool_use","id":"t","input":{"container":"db","file_id":"1"}}]}]`,
		`POST /v1/responses "input":[{"type":"function_call","id":"fc_1","arguments":"{}"}],"conversation":null,"tools":[{"type":"web_search"}]`,
		part + `{"type":"text","text":"\"file_id\": 1"}]}]`, `POST /v1/embeddings "input":"a"`, `POST /v1/rerank "documents":[{"file_id":"1"}]`,
	}
	p.answerWith(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") })
	p.take()
	reaches := func(c cacheCaller, model, request string) bool {
		words, body := strings.SplitN(request, " ", 3), ""
		if len(words) == 3 {
			body = fmt.Sprintf(`{"model":%q,%s}`, model, words[2])
		}
		got := c.send(words[0]+" "+words[1], body)
		reached := len(p.take()) > 0
		unittest.Equal(t, request+" gets "+got.String(), got.status == http.StatusOK, reached)
		return reached
	}
	for _, model := range []string{"cloud", "auto"} {
		for _, request := range owned {
			unittest.Equal(t, "Ann, Bob and an admin: "+request,
				[]bool{reaches(s.ann, model, request), reaches(s.bob, model, request), reaches(s.admin, model, request)}, []bool{true, false, false})
		}
		for _, request := range nobodys {
			unittest.Equal(t, request, reaches(s.ann, model, request), false)
		}
	}
	for _, request := range ordinary {
		unittest.Equal(t, request, reaches(s.bob, "cloud", request), true)
	}
	s.StopWith(syscall.SIGTERM)
	s.Start()
	s.Ready(t.Context())
	unittest.Equal(t, "after a restart", []bool{reaches(s.ann, "cloud", owned[4]), reaches(s.bob, "cloud", owned[6])}, []bool{true, false})
}

func TestFailuresOfARemote(t *testing.T) {
	t.Parallel()
	s, p, elsewhere := newRemoteTeam(t), newProvider(t, "openai"), newProvider(t, "openai")
	s.MustRun(p.flags("cloud", "--for", "ann", "--stall-timeout", "2s")...)
	status := func(code int, message string, header ...string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			if header != nil {
				w.Header().Set(header[0], header[1])
			}
			refuse(w, code, message)
		}
	}
	hangUp := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	var seen strings.Builder
	for _, c := range []struct {
		script      http.HandlerFunc
		want, cause string
	}{
		{status(400, "Bad request with "+providerKey), `400 {"error":{"message":"Bad request with *****`, "awake"},
		{status(401, "Revoked: "+providerKey), "502 " + `{"error":{"message":"model cloud: the remote refuses this server's key; an operator`, "Revoked: ****"},
		{status(429, "Slow down", "Retry-After", "7"), "429 " + `{"error":{"message":"Slow down"`, "status 429"},
		{status(529, "Overloaded"), "529 ", "status 529"},
		{status(404, "The model `frontier` does not exist"), "502 ", "no longer has this model"},
		{status(307, "", "Location", elsewhere.URL+"/v1/chat/completions"), "502 ", "redirects"},
		{hangUp, "502 ", "did not answer"},
		{func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, "502 ", "stall timeout"},
		{func(w http.ResponseWriter, r *http.Request) { _ = http.NewResponseController(w).Flush(); hangUp(w, r) }, "502 ", "broke off"},
	} {
		p.answerWith(nil)
		s.ann.chat("cloud") // net/http is readiest to repeat a request on a connection that it has used.
		p.take()
		p.answerWith(c.script)
		got := s.ann.chat("cloud")
		unittest.Contains(t, "answer", got, c.want)
		unittest.Equal(t, "requests for "+got.String(), len(p.take()), 1)
		unittest.Equal(t, "Retry-After", got.header.Get("Retry-After") == "7", got.status == http.StatusTooManyRequests)
		shown := s.MustRun("models", "show", "cloud")
		unittest.Contains(t, "the cause", shown, c.cause)
		fmt.Fprint(&seen, got, shown)
	}
	unittest.Equal(t, "requests to another host", elsewhere.take(), nil)
	fmt.Fprint(&seen, s.MustRun("models", "export"), s.MustRun("models", "requests", "-o", "json"), s.MustRun("audit"), s.Log.String())
	unittest.Equal(t, "the key shows", strings.Contains(seen.String(), providerKey), false)

	// What may have been billed goes to no other remote, but to a model here. A refusal has cost nothing.
	s.MustRun(elsewhere.flags("spare", "--for", "ann")...)
	addWitness(t, s.Server, "local", "")
	s.MustRun("models", "add", "auto", "--targets", "cloud,spare,local", "--patience", "none")
	for want, script := range map[string]http.HandlerFunc{"local": hangUp, "spare": status(429, "Slow down")} {
		p.answerWith(nil)
		s.ann.chat("cloud")
		p.answerWith(script)
		unittest.Equal(t, "the model that answers", s.ann.chat("auto").header.Get(apitype.HeaderModel), want)
	}
}

func TestSelectorKeepsOthersPromptsHere(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	s.MustRun("tokens", "create", "--role", "inference", "--tenant", "ann", "--name", "wiki")
	s.MustRun("tokens", "create", "--role", "inference", "--tenant", "bob", "--name", "bobs")
	s.MustRun(p.flags("cloud", "--for", "ann")...)
	addWitness(t, s.Server, "big", "")
	s.MustRun("models", "add", "auto", "--targets", "big")
	warning := s.Run("models", "set", "auto", "--targets", "cloud,big").Stderr
	t.Log(warning)
	unittest.Contains(t, "warning", warning, "may now send prompts to "+p.URL+"/v1, from 3 API keys")
	unittest.Equal(t, "the keys that it names", []bool{strings.Contains(warning, "wiki"), strings.Contains(warning, "bobs")}, []bool{true, false})
	for caller, want := range map[cacheCaller]string{s.ann: "cloud", s.bob: "big", s.admin: "big"} {
		unittest.Equal(t, "the model that answers", caller.chat("auto").header.Get(apitype.HeaderModel), want)
	}
	unittest.Equal(t, "an admin who names it", s.admin.chat("cloud").status, http.StatusOK)
	unittest.Equal(t, "what only the remote refuses", s.ann.chat("auto", `,"models":["other"]`).status, http.StatusBadRequest)
}

func TestServersThatNameEachOther(t *testing.T) {
	t.Parallel()
	a, b := newRemoteTeam(t), newRemoteTeam(t)
	for _, s := range []remoteTeam{a, b} {
		addWitness(t, s.Server, "local", "", "--alias", "far")
		s.MustRun("models", "add", "auto", "--targets", "local")
	}
	for s, other := range map[remoteTeam]remoteTeam{a: b, b: a} {
		setModelSecret(t, s.Server, "PEER", other.ann.key)
		s.MustRun("models", "add", "peer", "--url", other.ann.url, "--upstream-name", "auto", "--secret", "PEER", "--for", "*")
		s.MustRun("models", "add", "echo", "--url", other.ann.url, "--upstream-name", "far", "--secret", "PEER", "--for", "ann")
	}
	for _, s := range []remoteTeam{a, b} {
		s.MustRun("models", "set", "auto", "--targets", "peer,local")
		s.MustRun("models", "set", "echo", "--alias", "far")
	}
	unittest.Contains(t, "selectors", a.bob.chat("auto"), `200 {"model":"peer","engine":"local"`)
	unittest.Contains(t, "plain models", a.ann.chat("echo"), "508 "+`{"error":{"message":"model echo is remote, and leads back to this server`)
}

func TestRemoteInTheConfiguration(t *testing.T) {
	t.Parallel()
	p, file := newProvider(t, "openai"), filepath.Join(t.TempDir(), "config.yaml")
	write := func(more string) {
		text := "models:\n  - {name: cloud, url: " + p.URL + "/v1, upstream_name: frontier, secrets: [KEY], " + more + "}\n"
		harness.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	write("tenants: [ann]")
	s := newRemoteTeam(t, "--config", file) // The secret is set after the start.
	unittest.Equal(t, "its answer", s.ann.chat("cloud").status, http.StatusOK)
	for _, c := range []struct {
		entry, problem string
		want           []int
	}{
		{"tenants: [ann, bob]", "cache_salt=shared", []int{200, 404}},
		{"aliases: [a]", "tenants: in the file", []int{200, 404}},
		{`tenants: ["*"], set_params: {cache_salt: shared}`, "every tenant", []int{200, 200}},
		{"tenants: [bob], kind: chat, stall_timeout: 1h", "from tenant bob", []int{404, 200}},
	} {
		write(c.entry)
		s.Signal(syscall.SIGHUP)
		harness.Until(t.Context(), t, c.entry+" is applied", func() bool { return strings.Contains(s.MustRun("models", "show", "cloud"), c.problem) })
		unittest.Equal(t, c.entry, []int{s.ann.chat("cloud").status, s.bob.chat("cloud").status}, c.want)
	}
}

func TestRemoteHowTo(t *testing.T) {
	t.Parallel()
	s, p := harness.Serve(t, "1xH100-80GB"), newProvider(t, "openai")
	addWitness(t, s, "big", "")
	s.MustRun("tokens", "create", "--role", "inference", "--name", "wiki")
	for _, command := range s.FollowGuide("docs/remote-models.md", t.TempDir(), "PROVIDER_KEY="+providerKey, "PROVIDER_URL="+p.URL+"/v1") {
		t.Errorf("failed: %s", command)
	}
}

func TestImportedPeerAnswers(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	file := filepath.Join(t.TempDir(), "llama-swap.yaml")
	harness.Must(t, os.WriteFile(file, fmt.Appendf(nil, "peers: {router: {proxy: %q, apiKey: %s, models: [frontier]}}", p.URL, providerKey), 0o600))
	unittest.Contains(t, "without tenants", s.MustRun("models", "import", file), "peers: not imported: give --for")
	unittest.Equal(t, "requests that went out", len(p.take()), 0)
	for _, c := range []struct{ flags, want string }{
		{"--for ann --dry-run", "--url " + p.URL + "/v1"}, {"--for ann -o json", `"added"`}, {"-o json", `"unchanged"`},
	} {
		got := s.MustRun(append([]string{"models", "import", file}, strings.Fields(c.flags)...)...)
		unittest.Contains(t, c.flags, got, c.want)
		unittest.Equal(t, "it prints the key", strings.Contains(got, providerKey), false)
	}
	for _, name := range []string{"frontier", "router/frontier"} {
		unittest.Equal(t, name, s.ann.chat(name).status, http.StatusOK)
		unittest.Equal(t, "another tenant", s.bob.chat(name).status, http.StatusNotFound)
	}
}

// The peer takes no salt, so it is refused for two tenants.
func TestImportKeepsTheSelectorOfARefusedPeer(t *testing.T) {
	t.Parallel()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	file := filepath.Join(t.TempDir(), "llama-swap.yaml")
	harness.Must(t, os.WriteFile(file, fmt.Appendf(nil, `
models: {big: {cmd: "sleep ${PORT}"}}
peers: {router: {proxy: %q, apiKey: %s, models: [frontier]}}
selectors: {auto: {strategy: warm, targets: [big, frontier]}}`, p.URL, providerKey), 0o600))
	unittest.Contains(t, "notes", s.Run("models", "import", file, "--for", "ann,bob").Output(), "selectors.auto: dropped the target frontier")
	unittest.Contains(t, "the selector", s.MustRun("models", "show", "auto"), "big")
	s.MustRun("models", "import", file, "--for", "ann")
	unittest.Contains(t, "once the peer is accepted", s.MustRun("models", "show", "auto"), "big, frontier")
}

// The provider at the end of a chain takes no salt, so no gpupool before it does.
func TestChainOfRemotesClaimsNoSalt(t *testing.T) {
	t.Parallel()
	a, b := newRemoteTeam(t), newRemoteTeam(t)
	a.MustRun(newProvider(t, "openai").flags("cloud", "--for", "ann")...)
	unittest.Contains(t, "health", a.ann.send("GET /models/cloud/health", ""), `"awake":true`)
	setModelSecret(t, b.Server, "PEER", a.ann.key)
	setModelSecret(t, a.Server, "PEER", b.ann.key)
	b.MustRun("models", "add", "relay", "--url", a.ann.url, "--upstream-name", "cloud", "--secret", "PEER", "--for", "ann")
	unittest.Equal(t, "through both", b.ann.chat("relay").status, http.StatusOK)
	unittest.Contains(t, "refusal", a.Run("models", "add", "relay", "--url", b.ann.url, "--secret", "PEER", "--for", "*").Output(), "takes no cache_salt")
}
