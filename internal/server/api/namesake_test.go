package api_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/auth"
)

func TestNamesakeIsWarnedUntilAnAdminSetsItsQuota(t *testing.T) {
	w := start(t, options{change: func(c *api.Config) { c.CanRunAsUsers = true }})
	person := auth.Identity{Kind: auth.KindUser, ID: "uid 1001", Name: "models", Owner: "uid 1001", Role: work.RoleTenant,
		Tenant: work.NamesakeTenant, DefaultTenant: work.NamesakeTenant, User: &work.User{Name: "models", UID: 1001, GID: 1001}}
	isWarned := func() bool {
		r := httptest.NewRequestWithContext(auth.WithPeer(t.Context(), func() (auth.Identity, error) { return person, nil }),
			"POST", "/v1/tasks", strings.NewReader(`{"command":["work"]}`))
		r.Header.Set("Content-Type", "application/json")
		answer := httptest.NewRecorder()
		if w.handler.ServeHTTP(answer, r); answer.Code != http.StatusCreated {
			t.Fatal(answer.Body)
		}
		return strings.Contains(answer.Body.String(), "is reserved for the served models")
	}
	before := isWarned()
	if got := w.call(w.adminToken, "PUT", "/v1/tenants/"+work.NamesakeTenant, `{"limit_gpus":2}`); got.status != http.StatusOK {
		t.Fatal(got.body)
	}
	if after := isWarned(); !before || after {
		t.Errorf("warned before: %t; after: %t", before, after)
	}
}

func TestModelsTenantHasNoMembers(t *testing.T) {
	w := start(t, options{})
	operator := w.role("operator", "", false)
	expect := func(token, call, body string, status int, says string) {
		t.Helper()
		method, path, _ := strings.Cut(call, " ")
		if got := w.call(token, method, path, body); got.status != status || !strings.Contains(got.body, says) {
			t.Errorf("%s: got %d %s, want %d and %q", call, got.status, got.body, status, says)
		}
	}
	const secret, worker = "/v1/tenants/models/secrets/HF_TOKEN", `{"tenant":"models","command":["work"],"gpus":"1","secrets":["HF_TOKEN"]}`
	expect(w.adminToken, "PUT /v1/tenants/models", "{}", http.StatusOK, "")
	expect(operator, "PUT "+secret, `{"value":"made-up"}`, http.StatusNoContent, "")
	expect(operator, "POST /v1/tasks", worker, http.StatusCreated, "")

	for _, role := range []work.Role{work.RoleTenant, work.RoleViewer} {
		if got := w.call(w.adminToken, "POST", "/v1/tokens", `{"tenant":"models","role":"`+string(role)+`"}`); !strings.Contains(got.body, "is built in") {
			t.Errorf("a new %s token: got %d %s", role, got.status, got.body)
		}
		old := "gpk_" + string(role) + "_of-an-earlier-release"
		_, err := w.host.Apply(t.Context(), engine.SetToken{Token: work.Token{ID: string(role), Role: role, Tenant: "models", Hash: api.HashToken(old)}})
		ok(t, err)
		for call, body := range map[string]string{
			"GET /v1/tenants/models/secrets": "", "PUT " + secret: `{"value":"mine"}`, "DELETE " + secret: "",
			"POST /v1/tasks": worker, "GET /v1/tasks/1": "", "DELETE /v1/tasks/1": "", "GET /v1/tasks/1/logs": "",
			"POST /v1/leases": `{"gpus":"1"}`, "POST /v1/bookings": "{}", "POST /v1/session": "", "GET /v1/events": "",
		} {
			expect(old, call, body, http.StatusForbidden, "operator's token")
		}
		expect(old, "GET /v1/whoami", "", http.StatusOK, "")
		expect(old, "GET /v1/models", "", http.StatusOK, "")
		if role == work.RoleTenant {
			expect(old, "GET /upstream/absent/health", "", http.StatusNotFound, "absent")
		}
	}
	expect(w.adminToken, "POST /v1/tokens", `{"tenant":"models","role":"inference"}`, http.StatusCreated, "")
	expect(operator, "GET /v1/tenants/models/secrets", "", http.StatusOK, "HF_TOKEN")
	expect(operator, "DELETE "+secret, "", http.StatusNoContent, "")
}
