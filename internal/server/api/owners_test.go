package api_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/owners"
	"github.com/gpupool/gpupool/internal/site/accounts"
)

// logins is a user database in which every name has the UID of the test, so that its tasks can be submitted.
type logins struct {
	auth.LocalUsers
	names sync.Map
}

func (l *logins) Namesake(tenant string) string {
	if _, exists := l.names.Load(tenant); exists {
		return auth.OwnerOf(uint32(os.Geteuid()))
	}
	return ""
}

// asPeer makes a request on the Unix socket.
func (w *world) asPeer(id auth.Identity, method, path, body string) *httptest.ResponseRecorder {
	r, out := httptest.NewRequestWithContext(w.t.Context(), method, path, strings.NewReader(body)), httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/json")
	w.handler.ServeHTTP(out, r.WithContext(auth.WithPeer(r.Context(), func() (auth.Identity, error) { return id, nil })))
	return out
}

func login(name, tenant, owner string, uid uint32) auth.Identity {
	return auth.Identity{Kind: auth.KindUser, ID: auth.OwnerOf(uid), Name: name, Role: work.RoleTenant, Tenant: tenant, DefaultTenant: tenant,
		Owner: owner, User: &work.User{Name: name, UID: uid}}
}

// Whatever the order of a tenant's first use and its login's first command, the result is the same.
func TestWhoATenantIs(t *testing.T) {
	users, uid := &logins{}, uint32(os.Geteuid())
	entries := map[string]string{"vouched": strings.TrimPrefix(auth.OwnerOf(uid), "uid ") + ":0"}
	if uid == 0 { // Any other server refuses an entry that names a user but its own.
		entries["mapped"] = "54321:54321"
	}
	named, err := accounts.New(accounts.Options{Users: entries, Store: &accounts.Store{File: t.TempDir() + "/accounts.json"}})
	ok(t, err)
	w := start(t, options{change: func(c *api.Config) { c.Owners = &owners.Binder{Logins: users, Secrets: c.Secrets, Accounts: named} }})
	create := func(name string) {
		_, err := w.admin.PutTenant(t.Context(), name, apitype.TenantSpec{LimitGPUs: 2})
		ok(t, err)
	}
	addLogin := func(name string) { users.names.Store(name, true) }
	logIn := func(name string) *httptest.ResponseRecorder {
		return w.asPeer(login(name, name, auth.OwnerOf(uid), uid), "GET", "/v1/whoami", "")
	}
	check := func(name string, isBound bool) {
		t.Helper()
		before, err := w.admin.Tenant(t.Context(), name)
		ok(t, err)
		got := logIn(name)
		after, err := w.admin.Tenant(t.Context(), name)
		ok(t, err)
		if before.Owner != after.Owner || (after.Owner != "") != isBound || (got.Code == http.StatusOK) != isBound || after.LimitGPUs != 2 {
			t.Errorf("%s belonged to %q, and is now %+v; its login got %s", name, before.Owner, after, got.Body)
		}
		if step := "process.users: {" + name + ": " + name + "}"; !isBound && !(strings.Contains(got.Body.String(), step) && strings.Contains(after.NamesakeProblem, step)) {
			t.Errorf("%s: got %s and %q, want the admin's step in both", name, got.Body, after.NamesakeProblem)
		}
	}
	for kind, use := range map[string]func(name string){
		"token":  func(name string) { w.token(name) },
		"key":    func(name string) { w.role("inference", name, false) },
		"secret": func(name string) { ok(t, w.admin.PutSecret(t.Context(), name, "KEY", "x")) },
		"task":   func(name string) { w.submit(w.admin, apitype.TaskSpec{Tenant: name, Hold: true}) },
	} {
		for order, steps := range map[string][]func(string){
			"student":  {addLogin, create, use},
			"prepared": {create, addLogin, use},
			"guest":    {create, use, addLogin, use},
		} {
			for _, step := range steps {
				step(order + "-" + kind)
			}
			check(order+"-"+kind, order != "guest")
		}
	}

	create("future")
	create("vouched")
	w.token("vouched")
	for _, name := range []string{"future", "vouched"} {
		addLogin(name)
		if got := logIn(name); got.Code != http.StatusOK {
			t.Errorf("%s: %s", name, got.Body)
		}
		check(name, true)
	}
	if refusals := w.config.Owners.Review(t.Context(), w.host); len(refusals) != 4 || !strings.Contains(refusals[0].Error(), "guest-key") {
		t.Errorf("a start lists %v, want the four guests", refusals)
	}

	// The admin has chosen another user for this tenant's tasks, so its token must not get the login's files.
	if entries["mapped"] == "" {
		return
	}
	addLogin("mapped")
	create("mapped")
	w.config.Owners.Review(t.Context(), w.host)
	w.token("mapped")
	check("mapped", false)
}
