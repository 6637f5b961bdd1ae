package api_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/api"
)

// serveModelAPI serves one request. target is "METHOD /path", and header has names and values in turn.
func (w *world) serveModelAPI(target string, header ...string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(target, " ")
	r, out := httptest.NewRequest(method, path, nil), httptest.NewRecorder()
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w.handler.ServeHTTP(out, r)
	return out
}

func TestModelAPIAuthentication(t *testing.T) {
	w := start(t, options{})
	for _, c := range []struct {
		target, key string
		status      int
		says        string
	}{
		{"GET /v1/models?limit=1000&beta=true", w.aliceToken, 200, `"object":"list"`},
		{"GET /v1/tasks", w.aliceToken, 401, "no token"}, // The header is for the model API only.
		{"POST /v1/messages", "wrong", 401, `{"type":"error",`},
		{"POST /rerank", "", 401, `"code":"invalid_api_key"`},
		{"GET /upstream/m/health", "", 401, `"type":"authentication_error"`},
		{"GET /v1/messages", w.aliceToken, 405, `"type":"invalid_request_error"`},
	} {
		if got := w.serveModelAPI(c.target, "X-Api-Key", c.key); got.Code != c.status || !strings.Contains(got.Body.String(), c.says) {
			t.Errorf("%s: got %d %s, want %d %s", c.target, got.Code, got.Body, c.status, c.says)
		}
	}
	basic := "Basic " + base64.StdEncoding.EncodeToString([]byte("any:"+w.aliceToken))
	for path, want := range map[string]int{"/v1/models": 200, "/v1/tasks": 401} {
		if got := w.serveModelAPI("GET "+path, "Authorization", basic); got.Code != want {
			t.Errorf("%s with basic authentication: got %d, want %d", path, got.Code, want)
		}
	}
}

func TestCORS(t *testing.T) {
	const listed = "https://chat.example.org"
	w := start(t, options{change: func(c *api.Config) { c.CORSOrigins = []string{listed} }})
	for _, c := range []struct {
		origin, method, path string
		allowed              bool
	}{
		{listed, "POST", "/v1/chat/completions", true},
		{listed, "DELETE", "/v1/responses/resp_1", true},
		{listed, "GET", "/v1/models", true},
		{listed, "PUT", "/v1/models", false},
		{listed, "GET", "/v1/tasks", false},
		{listed + ".evil.example", "POST", "/v1/chat/completions", false},
		{"null", "POST", "/v1/chat/completions", false},
	} {
		preflight := w.serveModelAPI("OPTIONS "+c.path, "Origin", c.origin, "Access-Control-Request-Method", c.method, "Access-Control-Request-Headers", "authorization")
		refusal := w.serveModelAPI(c.method+" "+c.path, "Origin", c.origin)
		got := []bool{
			preflight.Code == http.StatusNoContent,
			preflight.Header().Get("Access-Control-Allow-Headers") == "authorization",
			preflight.Header().Get("Access-Control-Allow-Origin") == c.origin,
			refusal.Header().Get("Access-Control-Allow-Origin") == c.origin,
		}
		if slices.Contains(got, !c.allowed) || refusal.Code != http.StatusUnauthorized {
			t.Errorf("%+v: got %v, and status %d without a token", c, got, refusal.Code)
		}
	}
}

func TestModelListViews(t *testing.T) {
	w := start(t, options{})
	for _, m := range []apitype.ModelSpec{
		{Name: "chat", Aliases: []string{"gpt-4o"}, ContextLength: 8192},
		{Name: "hidden", Aliases: []string{"h"}, Unlisted: true},
		{Name: "private", Aliases: []string{"p"}, Tenants: []string{"bob"}},
	} {
		m.Command = []string{"sh"}
		_, err := w.admin.PutModel(t.Context(), m)
		ok(t, err)
	}
	for view, want := range map[string]string{"": "chat==8192 gpt-4o=chat=8192 ", "manage": "chat==8192 hidden==0 "} {
		var list apitype.ModelList
		ok(t, json.Unmarshal(w.serveModelAPI("GET /v1/models", "X-Api-Key", w.aliceToken, "Gpupool-View", view).Body.Bytes(), &list))
		var got strings.Builder
		for _, m := range list.Data {
			fmt.Fprintf(&got, "%s=%s=%d ", m.ID, m.AliasOf, m.ContextLength)
			if m.State != "cold" || m.Spec != nil {
				t.Errorf("a tenant sees %+v", m)
			}
		}
		if got.String() != want {
			t.Errorf("view %q: got %s, want %s", view, &got, want)
		}
	}
}

func TestMovedAliasWarnsOfItsKeys(t *testing.T) {
	w := start(t, options{})
	for _, m := range []apitype.ModelSpec{{Name: "old", Aliases: []string{"chat"}}, {Name: "new", Tenants: []string{"bob"}}} {
		m.Command = []string{"sh"}
		_, err := w.admin.PutModel(t.Context(), m)
		ok(t, err)
	}
	key, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "inference", Tenant: "alice"})
	ok(t, err)
	move := apitype.ModelUpdate{Fields: []string{"aliases"}, Spec: apitype.ModelSpec{Name: "new", Aliases: []string{"chat"}}}
	for _, want := range []bool{true, false} { // The second time, nothing moves.
		m, err := w.admin.UpdateModel(t.Context(), "new", move)
		ok(t, err)
		if got := strings.Join(m.Fit.Warnings, "\n"); strings.Contains(got, "cuts off 1 API key: "+key.ID) != want {
			t.Errorf("got the warnings %q, want one of the key: %v", got, want)
		}
	}
}
