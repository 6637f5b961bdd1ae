package openai

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// gatewayOf serves one model, named m, without any engine.
func gatewayOf(t testing.TB, m resolve.Model) *Gateway {
	m.Name = "m"
	g := &Gateway{Endpoint: endpoint.New(endpoint.Options{}), Limits: &Limits{}, Dir: t.TempDir(), Secret: []byte("secret")}
	g.Endpoint.ReplaceModels(resolvetest.Complete(m))
	return g
}

func ofKind(kind string) resolve.Model {
	return resolve.Model{ModelSpec: apitype.ModelSpec{Engine: kind}}
}

// sent returns the body that an engine would get for a request to /models/NAME/PATH.
func sent(t testing.TB, g *Gateway, c Caller, target, body string) (string, error) {
	t.Helper()
	x := &exchange{gateway: g, caller: c, r: httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/models/"+target, strings.NewReader(body))}
	defer func() { x.req.close() }()
	defer x.closeMedia()
	if err := x.routeByPath(); err != nil {
		return "", err
	}
	x.admitted, _ = g.Limits.admit(c, arrivalTime(t.Context()))
	defer x.admitted.release()
	if err := x.readRequest(httptest.NewRecorder(), x.admitted); err != nil {
		return "", err
	}
	if _, err := x.prepareForEngine(); err != nil {
		return "", err
	}
	p, err := x.rewrite(endpoint.Engine{Kind: x.model.Engine}, &listing{names: []string{"m", "sql"}})
	if err != nil {
		return "", err
	}
	text, err := io.ReadAll(p.open())
	return string(text), err
}

func sentField(t *testing.T, g *Gateway, c Caller, target, body, name string) string {
	t.Helper()
	text, err := sent(t, g, c, target, body)
	unittest.Contains(t, target, err, "")
	var fields map[string]json.RawMessage
	unittest.Contains(t, target, json.Unmarshal([]byte(text), &fields), "")
	unittest.Equal(t, "duplicates of "+name, strings.Count(text, `"`+name+`"`) > 1, false)
	return string(fields[name])
}

func TestEachScopeHasItsOwnSalt(t *testing.T) {
	ann := Caller{Tenant: "ann", Key: "1"}
	generating := []string{"v1/chat/completions", "v1/completions", "v1/completions/", "v1/responses", "v1/messages"}
	for kind, routes := range map[string][]string{
		"vllm":   append(generating, "v1/embeddings", "v2/embed", "classify", "pooling", "score", "v1/rerank"),
		"sglang": append(generating, "generate"),
	} {
		g := gatewayOf(t, ofKind(kind))
		for _, route := range routes {
			salt := func(c Caller, body string) string { return sentField(t, g, c, "m/"+route, body, "cache_salt") }
			anns := salt(ann, `{}`)
			distinct := map[string]bool{"": true, anns: true}
			for _, other := range []string{
				salt(Caller{Tenant: "bob"}, `{}`),
				salt(Caller{Tenant: "bob"}, `{"cache_salt":`+anns+`}`),
				salt(Caller{Tenant: "ann", TenantCreated: 5}, `{}`),
				salt(Caller{Tenant: "default", Key: "1"}, `{}`),
				salt(Caller{Tenant: "default", Key: "2"}, `{}`),
				salt(ann, `{"cache_salt":"own"}`),
				salt(ann, `{"cache_salt":["a","b"]}`),
			} {
				distinct[other] = true
			}
			unittest.Equal(t, kind+" "+route+": distinct salts", len(distinct), 9)
			unittest.Equal(t, "another key of her tenant", salt(Caller{Tenant: "ann", Key: "2"}, `{"cache_salt":null}`), anns)
			large := `{"prompt":"` + strings.Repeat("a ", maxHeldBody) + `","cache_salt":"own"}`
			unittest.Equal(t, "a body on disk", salt(ann, large), salt(ann, `{"cache_salt":"own"}`))
		}
		for _, body := range []string{`{"temperature":NaN}`, "\xff\xfe{\x00}\x00"} {
			_, err := sent(t, g, ann, "m/v1/completions", body)
			unittest.Contains(t, "a body that cannot be salted", err, "expected a JSON object")
		}
	}
}

func TestSaltIsLeftAlone(t *testing.T) {
	sets, strips, preset := ofKind("vllm"), ofKind("vllm"), ofKind("vllm")
	sets.SetParams, strips.StripParams = map[string]any{"cache_salt": "all"}, []string{"cache_salt"}
	preset.Presets = map[string]map[string]any{"m": {"cache_salt": "team"}}
	for want, m := range map[string]resolve.Model{`"all"`: sets, "": strips, `"team"`: preset, `"own"`: ofKind("command")} {
		unittest.Equal(t, "salt", sentField(t, gatewayOf(t, m), Caller{}, "m/v1/completions", `{"cache_salt":"own"}`, "cache_salt"), want)
	}
	unittest.Equal(t, "/tokenize", sentField(t, gatewayOf(t, ofKind("vllm")), Caller{}, "m/tokenize", `{}`, "cache_salt"), "")
}

func TestDecisionsAndSGLangsRoutesAreRelayed(t *testing.T) {
	for _, c := range []struct {
		kind, route string
		isSalted    bool
	}{{"vllm", "/v1/decisions", true}, {"sglang", "/v1/decisions", false}, {"sglang", "/v1/classify", false}, {"sglang", "/v1/tokenize", false}} {
		unittest.Equal(t, c.route+" is routed by its body", slices.Contains(Routes(), "POST "+c.route) && apitype.AsksModel(c.route), true)
		salt := sentField(t, gatewayOf(t, ofKind(c.kind)), Caller{}, "m"+c.route, `{"input":"a"}`, "cache_salt")
		unittest.Equal(t, c.kind+" "+c.route+" is salted", salt != "", c.isSalted)
	}
	unittest.Equal(t, "a batch, which token limits cannot estimate", exposed("vllm", "POST", "/v1/chat/completions/batch"), false)
}

func TestSGLangChoosesRequestIDs(t *testing.T) {
	g := gatewayOf(t, ofKind("sglang"))
	for route, field := range map[string]string{"generate": "rid", "encode": "rid", "v1/chat/completions": "rid", "v1/responses": "request_id"} {
		for _, size := range []int{1, maxHeldBody} {
			body := `{"text":"` + strings.Repeat("a ", size) + `","` + field + `":"1"}`
			unittest.Equal(t, route, sentField(t, g, Caller{}, "m/"+route, body, field), "")
		}
	}
	unittest.Equal(t, "header", forwardedHeader(http.Header{"X-Override-Rid": {"1"}}), http.Header{})
}

func TestMediaUUIDsAreScoped(t *testing.T) {
	g := gatewayOf(t, ofKind("vllm"))
	messages := func(tenant string) string {
		const body = `{"messages":[{"content":[{"image_url":{"url":"data:image/png;base64,AA=="},"uuid":"1"},{"image_url":null,"\u0075uid":"1"}]}]}`
		return sentField(t, g, Caller{Tenant: tenant}, "m/v1/chat/completions", body, "messages")
	}
	anns := messages("ann")
	if strings.Contains(anns, `"1"`) || anns != messages("ann") || anns == messages("bob") {
		t.Errorf("Ann's pictures are %s, and Bob's %s", anns, messages("bob"))
	}
}

func TestStoredResponsesBelongToTheirScope(t *testing.T) {
	g := gatewayOf(t, ofKind("vllm"))
	carol, dan, ann := Caller{Tenant: "default", Key: "c"}, Caller{Tenant: "default", Key: "d"}, Caller{Tenant: "ann", Key: "1"}
	for id, c := range map[string]Caller{"carols": carol, "anns": ann, "older": {Tenant: "default"}} {
		x := &exchange{gateway: g, caller: c, path: "/v1/responses", model: g.baseOf("m")}
		x.indexResponseID(id)
	}
	for _, c := range []struct {
		caller   Caller
		id, want string
	}{
		{carol, "carols", ""},
		{dan, "carols", "this key has no stored response"},
		{dan, "older", ""},
		{Caller{Tenant: "ann", Key: "2"}, "anns", ""},
		{ann, "older", "tenant ann has no stored response"},
	} {
		_, err := sent(t, g, c.caller, "m/v1/responses", `{"previous_response_id":"`+c.id+`"}`)
		unittest.Contains(t, c.caller.Key+" continues "+c.id, err, c.want)
	}
}

func TestKeyForAnAliasGetsThatAlias(t *testing.T) {
	m := ofKind("vllm")
	m.Aliases, m.OwnAdapters = []string{"plain", "short", "sql"}, []engine.Adapter{{Name: "sql"}}
	m.Presets = map[string]map[string]any{"short": {"max_tokens": 5}}
	g := gatewayOf(t, m)
	const refused = "there is no model"
	for _, c := range []struct{ key, inPath, inBody, want string }{
		{"short", "short", "short", `"max_tokens":5`},
		{"short", "short", "unknown", `"max_tokens":5`},
		{"short", "short", "m", refused},
		{"short", "short", "plain", refused},
		{"short", "m", "short", refused},
		{"sql", "sql", "", `"model":"sql"`},
		{"sql", "sql", "unknown", `"model":"sql"`},
		{"sql", "sql", "m", refused},
		{"m", "plain", "plain", `"model":"m"`},
		{"m", "m", "sql", refused},
		{"m", "short", "short", refused},
		{"plain", "m", "m", `"model":"m"`},
	} {
		body, err := sent(t, g, Caller{Models: []string{c.key}}, c.inPath+"/v1/completions", `{"model":"`+c.inBody+`","max_tokens":99}`)
		if err != nil {
			body = err.Error()
		}
		unittest.Contains(t, "a key for "+c.key+" calls "+c.inPath+" with "+c.inBody, body, c.want)
	}
	unittest.Equal(t, "hint", g.availableModelsHint(Caller{Models: []string{"short"}}), "there are short")
}
