package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/santhosh-tekuri/jsonschema/v6"
	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// The fuzzer generates valid and invalid requests from docs/openapi.yaml, for every operation and role. A response
// must have a documented status and body, must not be a 5xx or a panic, and must not reveal another tenant's data.

// document is the parsed OpenAPI document.
type document struct {
	ops     []docOp
	schemas *jsonschema.Compiler
	raw     map[string]any
	ids     []any // of tasks
	tokens  []any // their IDs
}

type docOp struct {
	id, method, path string
	params           []docParam
	body             map[string]any // its schema; nil: none
	answers          map[string]map[string]any
}

type docParam struct {
	name, in string
	schema   map[string]any
}

func readDocument(t testing.TB) *document {
	b, err := os.ReadFile(kept)
	ok(t, err)
	text, err := yaml.YAMLToJSON(b)
	ok(t, err)
	raw, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	ok(t, err)
	d := &document{schemas: jsonschema.NewCompiler(), raw: raw.(map[string]any)}
	ok(t, d.schemas.AddResource("openapi.json", raw))
	paths := d.raw["paths"].(map[string]any)
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		methods := paths[path].(map[string]any)
		for _, method := range slices.Sorted(maps.Keys(methods)) {
			d.ops = append(d.ops, d.op(path, method, methods[method].(map[string]any)))
		}
	}
	return d
}

func (d *document) op(path, method string, o map[string]any) docOp {
	op := docOp{id: o["operationId"].(string), method: strings.ToUpper(method), path: path, answers: map[string]map[string]any{}}
	params, _ := o["parameters"].([]any)
	for _, p := range params {
		p := p.(map[string]any)
		op.params = append(op.params, docParam{p["name"].(string), p["in"].(string), p["schema"].(map[string]any)})
	}
	if body, has := o["requestBody"].(map[string]any); has {
		for _, as := range body["content"].(map[string]any) { // each has one
			op.body = as.(map[string]any)["schema"].(map[string]any)
		}
	}
	for status, a := range o["responses"].(map[string]any) {
		content, _ := a.(map[string]any)["content"].(map[string]any)
		op.answers[status] = content
	}
	return op
}

// resolve follows references.
func (d *document) resolve(s map[string]any) map[string]any {
	for {
		ref, is := s["$ref"].(string)
		if !is {
			return s
		}
		s = d.raw["components"].(map[string]any)["schemas"].(map[string]any)[strings.TrimPrefix(ref, "#/components/schemas/")].(map[string]any)
	}
}

// edges are boundary values that commonly expose bugs.
var edges = []any{"", "x", " ", "0", "-1", "99999999999999999999", "1e308", "null", "true", "../../etc/passwd", "a\x00b", "\u202e", strings.Repeat("a", 5000), "%00", "'; --", "{}", "１", "nan", "1h", "9999999h", "0-9999%3", "2..8", "1/7", "7/7", "1/0",
	-1, 0, 1, 2, 1 << 31, int64(1) << 62, 1.5, -0.5, 1e300, true, false, nil, []any{}, map[string]any{}, []any{nil}, []any{"x", "x"}, map[string]any{"": ""}}

// fitting holds valid values by field name, for fields whose schema is too loose to generate them.
var fitting = map[string][]any{
	"tenant": {"alice", "bob"}, "pool": {"main"}, "name": {"alice", "bob", "spare", "main"}, "gpus": {"1", "2", "1/7", "0.3", "0", "3g.40gb", "20GiB", "1..2"}, "gpu_memory": {"10GiB"}, "memory": {"1GiB"},
	"command": {"cmd"}, "env": {"A=1"}, "secrets": {"KEY", "V=KEY"}, "secret": {"KEY", "OTHER"}, "grace": {"1s"}, "ttl": {"1h", "none"}, "lease_ttl": {"1m", "2s"}, "max_runtime": {"1h"}, "estimate": {"10m"}, "checkpoint_every": {"5m"},
	"deadline": {"2126-12-03T08:00:00Z"}, "after_any": {1, 2}, "array": {"0-2", "1-5:2%2"}, "min": {"1"}, "max": {"2"}, "wait": {"1ms", "0s"}, "state": {"active", "queued", "running,queued"}, "epoch": {1, 2}, "members": {1, 2},
	"from": {"2026-11-01"}, "to": {"2126-11-30"}, "since": {"1h"}, "until": {"1h", "running", "ended", "2030-01-01T00:00:00Z"}, "expires_in": {"1h", "never"}, "overlap": {"1h", "0s"}, "pools": {"main"}, "tenants": {"bob"}, "step": {"1h"},
	"Last-Event-ID": {"1"}, "Idempotency-Key": {"a", "b", "c"}, "limit": {1, 10, 1000}, "cpus": {1, 0.5}, "wait_ratio": {1.5}, "failures": {0.5}, "dir": {"/tmp"}, "value": {"v"}, "tail": {1}, "model": {"m", "none"}, "engine": {"vllm", "command"}, "health": {"/health"}, "first_token": {"1s"}, "next_token": {"50ms"}, "member": {0},
}

// value generates a value for a schema. It is usually valid.
func (d *document) value(t *rapid.T, name string, s map[string]any, depth int) any {
	s = d.resolve(s)
	if rapid.IntRange(0, 29).Draw(t, "odd") == 0 || depth > 4 {
		return rapid.SampledFrom(edges).Draw(t, "edge")
	}
	if enum, has := s["enum"].([]any); has {
		return rapid.SampledFrom(enum).Draw(t, "enum")
	}
	kind, _ := s["type"].(string)
	if kinds, several := s["type"].([]any); several {
		kind = kinds[0].(string)
	}
	if good := d.good(name); len(good) > 0 && kind != "array" && kind != "object" && rapid.IntRange(0, 9).Draw(t, "fits") > 0 {
		return rapid.SampledFrom(good).Draw(t, name)
	}
	switch kind {
	case "integer", "number":
		return rapid.SampledFrom([]any{0, 1, 2, 3, 4, 7, 16, 100, 1000, 0.5, -1}).Draw(t, "number")
	case "boolean":
		return rapid.Bool().Draw(t, "bool")
	case "array":
		items, _ := s["items"].(map[string]any)
		out := []any{}
		for range rapid.IntRange(0, 3).Draw(t, "items") {
			out = append(out, d.value(t, name, items, depth+1))
		}
		return out
	case "object":
		return d.object(t, s, depth)
	}
	if x, has := s["examples"].([]any); has && rapid.Bool().Draw(t, "example") {
		return rapid.SampledFrom(x).Draw(t, "of examples")
	}
	return rapid.SampledFrom([]string{"", "x", "1", "main", "alice"}).Draw(t, "word")
}

// good returns valid values for a field name.
func (d *document) good(name string) []any {
	switch name {
	case "id", "task", "after":
		return d.ids
	case "token":
		return d.tokens
	}
	return fitting[name]
}

func (d *document) object(t *rapid.T, s map[string]any, depth int) any {
	out := map[string]any{}
	props, _ := s["properties"].(map[string]any)
	required, _ := s["required"].([]any)
	names := slices.Sorted(maps.Keys(props))
	var optional []string
	if len(names) > 20 { // many random options at once nearly always contradict each other
		optional = rapid.SliceOfN(rapid.SampledFrom(names), 0, 6).Draw(t, "options")
	}
	for _, name := range names {
		often := 0
		switch {
		case slices.Contains(required, any(name)) || name == "tenant" || name == "command" || slices.Contains(optional, name):
			often = 20
		case len(names) <= 20:
			often = 3
		}
		if rapid.IntRange(0, 20).Draw(t, "has "+name) < often {
			out[name] = d.value(t, name, props[name].(map[string]any), depth+1)
		}
	}
	if rapid.IntRange(0, 30).Draw(t, "unknown") == 0 {
		out["unheard_of"] = rapid.SampledFrom(edges).Draw(t, "edge")
	}
	return out
}

// request draws a request of an operation.
func (d *document) request(t *rapid.T, o docOp) *http.Request {
	path, query := o.path, url.Values{}
	header := http.Header{}
	for _, p := range o.params {
		name := p.name
		if name == "id" && strings.HasPrefix(o.path, "/v1/tokens/") {
			name = "token"
		}
		text := func() string {
			switch v := d.value(t, name, p.schema, 0).(type) {
			case nil:
				return ""
			case string:
				return v
			case float64:
				return strconv.FormatFloat(v, 'g', -1, 64)
			default:
				return fmt.Sprint(v)
			}
		}
		switch p.in {
		case "path":
			v := text()
			if v == "" || v == "." || v == ".." {
				v = "x"
			}
			path = strings.ReplaceAll(path, "{"+p.name+"}", url.PathEscape(v))
		case "query":
			for range rapid.SampledFrom([]int{0, 0, 0, 1, 1, 2}).Draw(t, "times") {
				query.Add(p.name, text())
			}
		case "header":
			if rapid.IntRange(0, 4).Draw(t, "header") == 0 {
				header.Set(p.name, strings.Map(func(r rune) rune {
					if r < ' ' || r > '~' {
						return 'x'
					}
					return r
				}, text()))
			}
		}
	}
	if rapid.IntRange(0, 20).Draw(t, "unknown query") == 0 {
		query.Add("unheard_of", "1")
	}
	var body []byte
	if o.body != nil || rapid.IntRange(0, 10).Draw(t, "needless body") == 0 {
		body = d.bodyOf(t, o)
		header.Set("Content-Type", "application/json")
		if rapid.IntRange(0, 15).Draw(t, "other type") == 0 {
			header.Set("Content-Type", rapid.SampledFrom([]string{"text/plain", "application/yaml", "", "application/json; charset=utf-16"}).Draw(t, "type"))
		}
	}
	r := httptest.NewRequestWithContext(context.Background(), o.method, path+"?"+query.Encode(), bytes.NewReader(body))
	maps.Copy(r.Header, header)
	return r
}

func (d *document) bodyOf(t *rapid.T, o docOp) []byte {
	switch rapid.IntRange(0, 24).Draw(t, "broken body") {
	case 0:
		return rapid.SampledFrom([][]byte{nil, []byte("{"), []byte("null"), []byte("[]"), []byte(`"x"`), []byte("{\"a\":"), {0xff, 0xfe}, []byte(strings.Repeat("[", 100_000)), bytes.Repeat([]byte("x"), 2<<20)}).Draw(t, "bytes")
	case 1:
		return rapid.SliceOf(rapid.Byte()).Draw(t, "noise")
	}
	if o.body == nil {
		return []byte("{}")
	}
	b, err := json.Marshal(d.value(t, "", o.body, 0))
	if err != nil {
		t.Fatalf("a body cannot be written: %s", err)
	}
	return b
}

// fuzzWorld is a test server that recreates its tenants and tokens if a request deletes them.
type fuzzWorld struct {
	*world
	doc    *document
	tokens map[string]string // by caller
	seen   map[string]map[int]int
}

// marker appears in all of alice's resources, and in no generated request.
const marker = "m4rker-of-alice"

func newFuzzWorld(t testing.TB) *fuzzWorld {
	w := &fuzzWorld{world: start(t, options{shape: "2x8xH100-80GB", pools: []work.Pool{{Name: "main", Mode: work.Dynamic, MaxQueueLength: 200, BackPressureFraction: 0.8}}}), doc: readDocument(t), seen: map[string]map[int]int{}}
	w.restore()
	return w
}

// restore recreates the resources that a request may have deleted.
func (w *fuzzWorld) restore() {
	for _, name := range []string{"alice", "bob"} {
		w.plain(http.MethodPut, "/v1/tenants/"+name, "{}", nil)
	}
	if w.tokens == nil || w.served(w.tokens["alice"]) != 200 || w.served(w.tokens["bob"]) != 200 || w.served(w.tokens["reader"]) != 200 || w.served(w.tokens["viewer"]) != 200 || w.served(w.tokens["operator"]) != 200 {
		w.tokens = map[string]string{"nobody": "", "admin": w.adminToken, "stranger": "gpk_0123456789_x"}
		var before apitype.Page[apitype.TokenInfo]
		w.plain(http.MethodGet, "/v1/tokens", "", &before)
		for _, t := range before.Items {
			w.plain(http.MethodDelete, "/v1/tokens/"+t.ID, "", nil)
		}
		for who, spec := range map[string]string{"alice": `{"role":"tenant","tenant":"alice"}`, "bob": `{"role":"tenant","tenant":"bob"}`, "reader": `{"role":"viewer","tenant":"bob"}`, "viewer": `{"role":"viewer"}`, "operator": `{"role":"operator"}`} {
			var made apitype.NewToken
			w.plain(http.MethodPost, "/v1/tokens", spec, &made)
			w.tokens[who] = made.Token
		}
	}
	if len(w.secretNames()) == 0 {
		w.plain(http.MethodPut, "/v1/tenants/alice/secrets/KEY", `{"value":"`+marker+`"}`, nil)
		w.plain(http.MethodPut, "/v1/tenants/bob/secrets/KEY", `{"value":"x"}`, nil)
	}
	var tasks apitype.Page[apitype.Task]
	w.plain(http.MethodGet, "/v1/tasks?state=active&name="+marker, "", &tasks)
	if len(tasks.Items) == 0 { // The submission may fail while the queue is full.
		w.plain(http.MethodPost, "/v1/tasks", `{"tenant":"alice","name":"`+marker+`","priority":"high","command":["`+marker+`"],"gpus":"1/7"}`, nil)
	}
}

func (w *fuzzWorld) secretNames() []string {
	var page apitype.Page[string]
	w.plain(http.MethodGet, "/v1/tenants/alice/secrets", "", &page)
	return page.Items
}

// look collects the IDs of existing tasks and tokens.
func (w *fuzzWorld) look() {
	w.doc.ids, w.doc.tokens = []any{1}, []any{"admin"}
	w.host.Inspect(func(e *engine.Engine) {
		for _, t := range e.Tokens() {
			w.doc.tokens = append(w.doc.tokens, t.ID)
		}
		for _, t := range e.Tasks() {
			if !t.State.Terminal() && len(w.doc.ids) < 12 {
				w.doc.ids = append(w.doc.ids, uint64(t.ID))
			}
			if t.Spec.IsExternalLease() {
				w.doc.ids = append(w.doc.ids, uint64(t.ID), uint64(t.ID))
			}
		}
	})
}

// plain sends a setup request as the admin.
func (w *fuzzWorld) plain(method, path, body string, out any) {
	rec := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(w.t.Context(), method, path, strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+w.adminToken)
	r.Header.Set("Content-Type", "application/json")
	w.handler.ServeHTTP(rec, r)
	if out != nil && rec.Code < 300 {
		ok(w.t, json.Unmarshal(rec.Body.Bytes(), out))
	}
}

// patienceOfFuzz is the timeout of one request, which also ends streams.
const patienceOfFuzz = 30 * time.Millisecond

// one sends a generated request and fails the test if the response is invalid.
func (w *fuzzWorld) one(t *rapid.T) {
	if fault := w.try(t); fault != "" {
		t.Fatal(fault)
	}
}

// try sends a generated request and returns any violation.
func (w *fuzzWorld) try(t *rapid.T) (fault string) {
	w.restore()
	w.look()
	o := rapid.SampledFrom(w.doc.ops).Draw(t, "operation")
	who := rapid.SampledFrom(append(slices.Sorted(maps.Keys(w.tokens)), "admin", "admin", "alice", "operator")).Draw(t, "who")
	r := w.doc.request(t, o)
	if token := w.tokens[who]; token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	sent, err := io.ReadAll(r.Body)
	ok(w.t, err)
	r.Body = io.NopCloser(bytes.NewReader(sent))
	ctx, cancel := context.WithTimeout(r.Context(), patienceOfFuzz)
	defer cancel()
	rec := httptest.NewRecorder()
	cut := serve(w.handler, rec, r.WithContext(ctx))
	what := fmt.Sprintf("%s: %s %s as %s: %d %.600s", o.id, r.Method, r.URL, who, rec.Code, rec.Body)
	if w.seen[o.id] == nil {
		w.seen[o.id] = map[int]int{}
	}
	w.seen[o.id][rec.Code]++
	if fault := w.doc.judged(o, sent, r.Header.Get("Content-Type"), rec); fault != "" {
		return fault + ": " + what + " to " + string(sent[:min(len(sent), 600)])
	}
	content, documented := o.answers[strconv.Itoa(rec.Code)]
	switch {
	case rec.Code == http.StatusServiceUnavailable && ctx.Err() != nil: // A timeout is documented.
	case rec.Code >= 500:
		return "the server failed at it: " + what
	case cut && !isStream(content):
		return "half an answer: " + what
	}
	if rec.Code >= 400 {
		content = o.answers["default"]
	} else if !documented {
		return "the status is not documented: " + what
	}
	if who != "alice" && who != "admin" && who != "viewer" && who != "operator" && strings.Contains(rec.Body.String(), marker) {
		return "it shows what is alice's: " + what
	}
	return w.checkBody(o, rec, content, what)
}

// judged checks that validation agrees with the schema: a valid body is accepted or conflicts, an invalid one is
// rejected, and no error mentions Go types.
func (d *document) judged(o docOp, sent []byte, kind string, rec *httptest.ResponseRecorder) (fault string) {
	if strings.Contains(rec.Body.String(), "Go struct") || strings.Contains(rec.Body.String(), "Go value") {
		return "it speaks of Go types"
	}
	body, err := jsonschema.UnmarshalJSON(bytes.NewReader(sent))
	if o.body == nil || o.body["format"] == "binary" || err != nil || kind != "application/json" {
		return ""
	}
	schema, err := d.schemas.Compile(fmt.Sprintf("openapi.json#/paths/%s/%s/requestBody/content/application~1json/schema", escaped(o.path), strings.ToLower(o.method)))
	if err != nil {
		return err.Error()
	}
	var p apitype.Problem
	_ = json.Unmarshal(rec.Body.Bytes(), &p) // It may not be a problem document.
	ofBody := slices.ContainsFunc(p.Errors, func(f apitype.Fault) bool { return strings.HasPrefix(f.Where, "body") })
	switch err := schema.Validate(body); {
	case err == nil && rec.Code == http.StatusUnprocessableEntity && ofBody:
		return "it refuses a body that is as documented"
	case err != nil && rec.Code < 300:
		return "it takes a body that is not as documented (" + err.Error() + ")"
	}
	return ""
}

func isStream(content map[string]any) bool {
	for ct := range content {
		return ct != "application/json"
	}
	return false
}

// serve runs a handler. cut reports that it aborted the response, as streams do.
func serve(h http.Handler, rec *httptest.ResponseRecorder, r *http.Request) (cut bool) {
	defer func() {
		switch fault := recover(); fault {
		case nil:
		case http.ErrAbortHandler:
			cut = true
		default:
			panic(fault)
		}
	}()
	h.ServeHTTP(rec, r)
	return false
}

// checkBody validates a response body against the schema for its status.
func (w *fuzzWorld) checkBody(o docOp, rec *httptest.ResponseRecorder, content map[string]any, what string) (fault string) {
	if len(content) == 0 {
		if rec.Body.Len() > 0 {
			return "a body that is not documented: " + what
		}
		return ""
	}
	ct, _, _ := strings.Cut(rec.Header().Get("Content-Type"), ";")
	if _, has := content[ct]; !has {
		return fmt.Sprintf("content type %q is not documented: %s", ct, what)
	}
	if !strings.HasSuffix(ct, "json") || ct == "application/x-ndjson" {
		return ""
	}
	status := strconv.Itoa(rec.Code)
	if rec.Code >= 400 {
		status = "default"
	}
	at := fmt.Sprintf("openapi.json#/paths/%s/%s/responses/%s/content/%s/schema", escaped(o.path), strings.ToLower(o.method), status, escaped(ct))
	schema, err := w.doc.schemas.Compile(at)
	if err != nil {
		return fmt.Sprintf("%s: %s", at, err)
	}
	got, err := jsonschema.UnmarshalJSON(rec.Body)
	if err == nil {
		err = schema.Validate(got)
	}
	if err != nil {
		return fmt.Sprintf("the body is not as documented: %s: %s", err, what)
	}
	if p, is := got.(map[string]any); rec.Code >= 400 && (!is || fmt.Sprint(p["status"]) != strconv.Itoa(rec.Code)) {
		return "the problem has another status: " + what
	}
	return ""
}

// escaped escapes a JSON pointer segment for use in a URL.
func escaped(s string) string {
	return url.PathEscape(strings.ReplaceAll(strings.ReplaceAll(s, "~", "~0"), "/", "~1"))
}

// TestOpenAPIFuzz is the short form of the fuzz.
func TestOpenAPIFuzz(t *testing.T) {
	hosttest.Long(t)
	w := newFuzzWorld(t)
	calls := 100 // of each of the 100 checks, or 20 with -short
	// Most operations must succeed at least once. If they do not, run another round.
	var never []string
	most := len(w.doc.ops) / 3 // usually a fifth, as the calls are by chance
	if testing.Short() {       // a fifth of the calls
		most = most * 3 / 2
	}
	for round := 0; round == 0 || round < 5 && len(never) > most && !t.Failed(); round++ {
		rapid.Check(t, func(check *rapid.T) {
			for range calls {
				w.one(check)
			}
			// A call may submit an array of 10,000 tasks, which would slow all later calls.
			tasks := 0
			if w.host.Inspect(func(e *engine.Engine) { tasks = len(e.Tasks()) }); tasks > 1000 {
				seen := w.seen
				w = newFuzzWorld(t)
				w.seen = seen
			}
		})
		never = nil
		for _, o := range w.doc.ops {
			if !slices.ContainsFunc(slices.Collect(maps.Keys(w.seen[o.id])), func(status int) bool { return status < 300 }) {
				never = append(never, o.id)
			}
		}
	}
	if len(never) > most {
		t.Errorf("of %d operations, these never succeeded: %v; %v", len(w.doc.ops), never, w.seen)
	}
	t.Logf("operations that never succeeded: %v", never)
}

// FuzzOpenAPI is the long form: make fuzz PKG=./internal/server/api.
func FuzzOpenAPI(f *testing.F) {
	w := newFuzzWorld(f)
	f.Fuzz(rapid.MakeFuzz(w.one))
}

// The fuzzer must find injected bugs that affect only some requests.
func TestOpenAPIFuzzBites(t *testing.T) {
	hosttest.Long(t)
	answer := func(rw http.ResponseWriter, status int, kind, body string) {
		rw.Header().Set("Content-Type", kind)
		rw.WriteHeader(status)
		_, _ = rw.Write([]byte(body))
	}
	for what, x := range map[string]struct {
		fault func(rw http.ResponseWriter, r *http.Request) bool
		says  string
	}{
		"a 500": {func(rw http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodPost || r.URL.Path != "/v1/leases" || r.Header.Get("Idempotency-Key") == "" {
				return false
			}
			answer(rw, 500, "application/problem+json", `{"title":"x","status":500,"code":"internal","detail":"x"}`)
			return true
		}, "the server failed at it"},
		"a body that is not as documented": {func(rw http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path != "/v1/pools" {
				return false
			}
			answer(rw, 200, "application/json", `{"items":[{"name":7}]}`)
			return true
		}, "the body is not as documented"},
		"a cross-tenant leak": {func(rw http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path != "/v1/tasks" || r.URL.Query().Get("name") == "" || r.Method != http.MethodGet || strings.Contains(r.URL.RawQuery, marker) {
				return false
			}
			answer(rw, 404, "application/problem+json", `{"title":"x","status":404,"code":"not_found","detail":"`+marker+`"}`)
			return true
		}, "it shows what is alice's"},
	} {
		t.Run(what, func(t *testing.T) {
			w := newFuzzWorld(t)
			sound := w.handler
			w.handler = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
				if !x.fault(rw, r) {
					sound.ServeHTTP(rw, r)
				}
			})
			said, calls := "", 0
			rapid.Check(t, func(t *rapid.T) {
				for range 200 {
					if said == "" {
						calls++
						said = w.try(t)
					}
				}
			})
			if !strings.Contains(said, x.says) {
				t.Errorf("after %d calls the fuzz says %q, want %q", calls, said, x.says)
			}
		})
	}
}
