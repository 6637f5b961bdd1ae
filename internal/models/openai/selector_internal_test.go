package openai

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSuccessorGetsASelectorsRequestAsItCame(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.CopyN(w, r.Body, r.ContentLength) })
	for _, size := range []int{1, maxHeldBody} {
		g, recorded := formerLeader(t)
		g.Endpoint.ReplaceModels(resolvetest.Complete(
			resolve.Model{ModelSpec: apitype.ModelSpec{Name: "chat", Targets: []string{"m"}}},
			resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m", Engine: "vllm", SetParams: map[string]any{"top_k": 1}, StripParams: []string{"seed"}}},
		))
		w, body := httptest.NewRecorder(), `{"model": "chat", "seed": 1, "prompt": "`+strings.Repeat("a", size)+`"}`
		g.ServeInference(w, failoverRequest(t, Failover{Successor: echo}, body), Caller{})
		if w.Body.String() != body || len(*recorded) > 0 {
			t.Errorf("%.100q became %.100q, and was counted as %v", body, w.Body, *recorded)
		}
	}
}

// saltsSent returns the salt that each target's engine would get, if all before it had failed the request.
func saltsSent(t *testing.T, g *Gateway, c Caller, body string, targets ...string) (salts []string) {
	t.Helper()
	x := &exchange{gateway: g, caller: c, path: "/v1/completions", r: failoverRequest(t, Failover{}, body)}
	defer func() { x.req.close() }()
	x.admitted, _ = g.Limits.admit(c, arrivalTime(t.Context()))
	defer x.admitted.release()
	unittest.Contains(t, "readRequest", x.readRequest(httptest.NewRecorder(), x.admitted), "")
	_, err := x.prepareForEngine()
	unittest.Contains(t, "prepareForEngine", err, "")
	for _, name := range targets {
		if x.selection != nil {
			x.setTarget(endpoint.Target{Name: name, Model: g.Endpoint.Catalogue().Find(name, "")})
			unittest.Contains(t, "prepareForTarget", x.prepareForTarget(), "")
		}
		p, err := x.rewrite(endpoint.Engine{Kind: x.model.Engine}, &listing{names: []string{"own"}})
		unittest.Contains(t, "rewrite", err, "")
		var fields map[string]any
		unittest.Contains(t, "Decode", json.NewDecoder(p.open()).Decode(&fields), "")
		salt, _ := fields[cachescope.SaltField].(string)
		salts = append(salts, salt)
	}
	return salts
}

func TestEachTargetSaltsAsForADirectRequest(t *testing.T) {
	g, targets := gatewayOf(t, ofKind("vllm")), []string{"shares", "vllm", "command", "sglang"}
	g.Endpoint.ReplaceModels(resolvetest.Complete(
		resolve.Model{ModelSpec: apitype.ModelSpec{Name: "chat", Targets: targets}},
		resolve.Model{ModelSpec: apitype.ModelSpec{Name: "shares", Engine: "vllm", SetParams: map[string]any{cachescope.SaltField: "all"}}},
		resolve.Model{ModelSpec: apitype.ModelSpec{Name: "vllm", Engine: "vllm", DefaultParams: map[string]any{cachescope.SaltField: "default"}}},
		resolve.Model{ModelSpec: apitype.ModelSpec{Name: "command", Engine: "command"}},
		resolve.Model{ModelSpec: apitype.ModelSpec{Name: "sglang", Engine: "sglang"}},
	))
	for _, fields := range []string{`"prompt":"a"}`, `"cache_salt":"own"}`, `"prompt":"` + strings.Repeat("a ", maxHeldBody) + `"}`} {
		byTenant := map[string][]string{}
		for _, tenant := range []string{"ann", "bob"} {
			var direct []string
			for _, name := range targets {
				direct = append(direct, saltsSent(t, g, Caller{Tenant: tenant}, `{"model":"`+name+`",`+fields, name)...)
			}
			byTenant[tenant] = saltsSent(t, g, Caller{Tenant: tenant}, `{"model":"chat",`+fields, targets...)
			unittest.Equal(t, tenant+"'s salts", byTenant[tenant], direct)
		}
		if ann, bob := byTenant["ann"], byTenant["bob"]; ann[1] == bob[1] || ann[3] == bob[3] {
			t.Errorf("two tenants share a cache: %q and %q", ann, bob)
		}
	}
}

func TestDefaultsFillOnlyWhatIsMissing(t *testing.T) {
	m := ofKind("command")
	m.DefaultParams = map[string]any{"temperature": 0.5, "max_tokens": 9, "kwargs.think": true, "seed": 1, "top_k": 1}
	m.StripParams, m.SetParams = []string{"seed"}, map[string]any{"top_k": 2}
	g := gatewayOf(t, m)
	for _, c := range []struct{ body, field, want string }{
		{`{}`, "temperature", "0.5"},
		{`{"temperature":null}`, "temperature", "0.5"},
		{`{"temperature":0}`, "temperature", "0"},
		{`{"Temperature":1}`, "temperature", ""},
		{`{}`, "max_tokens", "9"},
		{`{"max_completion_tokens":99}`, "max_tokens", ""},
		{`{}`, "kwargs", `{"think":true}`},
		{`{"kwargs":{"think":false}}`, "kwargs", `{"think":false}`},
		{`{"kwargs":{"a":1}}`, "kwargs", `{"a":1,"think":true}`},
		{`{"kwargs":7}`, "kwargs", "7"},
		{`{"seed":7}`, "seed", "1"},
		{`{}`, "top_k", "2"},
		{`{"prompt":"` + strings.Repeat("a", maxHeldBody) + `"}`, "temperature", "0.5"},
	} {
		unittest.Equal(t, c.field+" of "+truncate(c.body), sentField(t, g, Caller{}, "m/v1/completions", c.body, c.field), c.want)
	}
	m.StripParams, m.SetParams = nil, nil
	body, err := sent(t, gatewayOf(t, m), Caller{}, "m/v1/completions", "not JSON")
	unittest.Contains(t, "a body that is no JSON", err, "")
	unittest.Equal(t, "that body", body, "not JSON")
}
