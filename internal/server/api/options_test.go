package api_test

import (
	"reflect"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
)

func TestInferenceKey(t *testing.T) {
	w := start(t, options{})
	_, err := w.admin.PutTenant(t.Context(), api.DefaultTenant, apitype.TenantSpec{})
	ok(t, err)
	for _, name := range []string{"allowed", "other"} {
		_, err := w.admin.PutModel(t.Context(), apitype.ModelSpec{Name: name, Command: []string{"sh"}})
		ok(t, err)
	}
	limits := &apitype.TokenLimits{Models: []string{"allowed"}, RequestsPerMinute: 5}
	key, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "inference", Limits: limits})
	ok(t, err)
	if key.Tenant != api.DefaultTenant || !reflect.DeepEqual(key.Limits, limits) {
		t.Errorf("got %+v", key.TokenInfo)
	}
	w.expect(key.Token, "GET /v1/models/allowed", 200, "allowed")
	w.expect(key.Token, "GET /v1/models/other", 404, "not found")
	w.expect(key.Token, "GET /v1/tasks", 403, "can only call models")
	viewer, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "viewer"})
	ok(t, err)
	w.expect(viewer.Token, "POST /v1/chat/completions", 403, "you are a viewer")

	tokens, err := w.admin.Tokens(t.Context())
	ok(t, err)
	w.expect(w.adminToken, "GET /v1/tokens?limit=1&after="+tokens[0].ID, 200, tokens[1].ID)
}

// The rows run in order, on one server.
func TestRequestOptions(t *testing.T) {
	var released atomic.Int32
	w := start(t, options{change: func(c *api.Config) {
		c.Audit = nil
		c.PerGPU = work.Request{CPUMilli: 3000}
		c.ReleaseShell = func(string, string) { released.Add(1) }
	}})
	for _, tc := range []struct {
		token, method, path, body string
		status                    int
		want                      string
	}{
		{w.aliceToken, "POST", "/v1/tasks", `{"command":["x"],"gpus":"2","hold":true,"shell":{"dir":"/"}}`, 201, `"cpus":6`},
		{w.aliceToken, "POST", "/v1/tasks/1/change", `{"begin":"2190-01-01T00:00:00Z"}`, 200, "2190-01-01"},
		{w.aliceToken, "POST", "/v1/tasks", `{"command":["x"],"gpus":"64","shell":{"dir":"/tmp"}}`, 409, ""},
		{w.aliceToken, "POST", "/v1/tasks", `{"command":["x"],"a":1,"b":1,"c":1,"d":1}`, 422, "and 1 more"},
		{w.aliceToken, "PUT", "/v1/uploads/abcdefghijklmnopqrstu?size=9999999", "x", 403, "the upload limit"},
		{w.aliceToken, "PUT", "/v1/tenants/models/secrets/KEY", `{"value":"x"}`, 403, "another tenant"},
		{w.adminToken, "GET", "/v1/tenants/models", "", 404, "not found"},
		{w.adminToken, "PUT", "/v1/tenants/models/secrets/KEY", `{"value":"x"}`, 204, ""},
		{w.adminToken, "PUT", "/v1/models?dry_run=true", `{"name":"m","command":["sh"]}`, 200, "cold"},
		{w.adminToken, "GET", "/v1/models/m", "", 404, "not found"},
		{w.adminToken, "PUT", "/v1/tenants/bob", `{"limits":{"gpu_models":{"X9":1}}}`, 200, "which no host has"},
		{w.adminToken, "PUT", "/v1/tenants/bob", `{}`, 200, `"X9":1`},
		{w.adminToken, "DELETE", "/v1/tenants/nobody/tokens", "", 404, "not found"},
		{w.adminToken, "POST", "/v1/tokens", `{"role":"viewer","expires_in":"99999h"}`, 409, "invalid expires_in"},
		{w.adminToken, "POST", "/v1/rollout", `{"pools":["main"],"step":"0"}`, 409, "invalid step"},
		{w.adminToken, "GET", "/v1/audit", "", 404, "disabled"},
	} {
		if r := w.call(tc.token, tc.method, tc.path, tc.body); r.status != tc.status || !strings.Contains(r.body, tc.want) {
			t.Errorf("%s %s %s: got %d %s, want %d with %q", tc.method, tc.path, tc.body, r.status, r.body, tc.status, tc.want)
		}
	}
	if n := released.Load(); n != 1 {
		t.Errorf("%d shells were released, want only that of the rejected task", n)
	}
}
