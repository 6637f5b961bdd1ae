package api_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// Local users need no token, get their own tenant, and can run tasks only as themselves.
func TestPeople(t *testing.T) {
	w := start(t, options{change: func(c *api.Config) { c.CanRunAsUsers, c.UserTenantLimit = true, 3 }})
	_, err := w.host.Apply(t.Context(), engine.BindTenant{Tenant: "bob", Owner: "uid bob"}) // The world gave him a token.
	ok(t, err)
	user := func(name string, uid uint32, role work.Role) auth.Identity {
		id := auth.Identity{Kind: auth.KindUser, ID: "uid " + name, Name: name, Role: role, DefaultTenant: name, Owner: "uid " + name,
			Peer: auth.Peer{UID: uint32(os.Geteuid()), PID: os.Getpid()}, User: &work.User{Name: name, UID: uid, GID: uid}}
		if role == work.RoleTenant {
			id.Tenant = name
			id.AdminGroup = "wheel"
		}
		return id
	}
	second := user("ann", 1009, work.RoleTenant)
	second.Owner = "uid 1009"
	nobody := user("nobody", 65534, work.RoleTenant)
	nobody.Owner = "uid 65534"
	root := auth.Identity{Kind: auth.KindUser, ID: "uid 0", Name: "root", Role: work.RoleAdmin, User: &work.User{Name: "root"}}
	confined := user("ann", 1001, work.RoleTenant)
	confined.Peer.Confined = true
	here := map[string]auth.Identity{"ann confined": confined, "root": root, "ann": user("ann", 1001, work.RoleTenant), "bob": user("bob", 1002, work.RoleTenant), "ada": user("ada", 1003, work.RoleAdmin), "another ann": second, "nobody": nobody}
	srv := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.handler.ServeHTTP(rw, r.WithContext(auth.WithPeer(r.Context(), func() (auth.Identity, error) {
			id, known := here[r.Header.Get("Peer")]
			if !known {
				return id, errors.New("the server cannot tell who you are")
			}
			return id, nil
		})))
	}))
	defer srv.Close()
	w.url = srv.URL
	call := func(who, method, path, body string, status int, says string) response {
		t.Helper()
		a := w.call("", method, path, body, "Peer", who)
		if a.status != status || !strings.Contains(a.body, says) {
			t.Errorf("%s, %s %s: got %d %s, want %d and %q", who, method, path, a.status, a.body, status, says)
		}
		return a
	}
	const key = `{"role":"inference"}`
	var own apitype.NewToken
	ok(t, json.Unmarshal([]byte(call("ann", "POST", "/v1/tokens", key, 201, `"tenant":"ann"`).body), &own))
	call("ann", "POST", "/v1/tokens", `{"role":"tenant"}`, 403, "inference keys of tenant ann")
	call("ann", "POST", "/v1/tokens", `{"role":"inference","tenant":"alice"}`, 403, "inference keys of tenant ann")
	call("ann", "POST", "/v1/tokens", `{"role":"inference","expires_in":"never"}`, 403, "90 days")
	call("ann confined", "POST", "/v1/tokens", key, 403, "only an admin")
	for _, token := range []string{own.Token, w.aliceToken} {
		if a := w.call(token, "POST", "/v1/tokens", key); a.status != 403 {
			t.Errorf("a token creates a key: got %d, want 403", a.status)
		}
	}
	call("ann", "GET", "/v1/tokens", "", 200, own.ID)
	call("bob", "GET", "/v1/tokens", "", 200, `"items":[]`)
	call("bob", "GET", "/v1/audit", "", 403, "usermod -aG wheel bob")
	call("bob", "DELETE", "/v1/tokens/"+own.ID, "", 404, "no token")
	call("ann", "DELETE", "/v1/tokens/"+own.ID, "", 204, "")
	submit := func(who, body string) *work.Spec {
		t.Helper()
		var task apitype.Task
		ok(t, json.Unmarshal([]byte(call(who, "POST", "/v1/tasks", body, 201, "").body), &task))
		var spec *work.Spec
		w.host.Inspect(func(e *engine.Engine) { spec = e.Task(work.TaskID(task.ID)).Spec })
		return spec
	}
	call("ann", "GET", "/v1/whoami", "", 200, `"tenant":"ann"`)
	call("ada", "GET", "/v1/whoami", "", 200, `"pays":"ada"`)
	if a := call("root", "GET", "/v1/whoami", "", 200, ""); strings.Contains(a.body, "pays") {
		t.Errorf("whoami reports a nonexistent tenant for root: %s", a.body)
	}
	call("ann", "GET", "/v1/tenants/ann", "", 200, `"limit_gpus":3`)
	call("stranger", "GET", "/v1/whoami", "", 403, "cannot tell who you are")
	call("another ann", "GET", "/v1/whoami", "", 403, "a previous user with your name")

	const task = `{"command":["work"],"gpus":"1/7"`
	s := submit("ann", task+`,"shell":{"dir":"/here","environ":"S0VZPWtlcHQtc2VjcmV0","umask":"027"}}`)
	if s.Tenant != "ann" || s.User == nil || s.User.UID != 1001 || s.ShellEnvName == "" {
		t.Errorf("ann's task is %+v", s)
	}
	shell, err := w.secrets.Shell("ann", s.ShellEnvName)
	if ok(t, err); shell.Dir != "/here" || *shell.Umask != 0o027 || !slices.Equal(shell.Env(), []string{"KEY=kept-secret"}) || len(shell.Limits) == 0 {
		t.Errorf("its shell is %+v", shell)
	}
	if one := call("ann", "GET", "/v1/tasks/1", "", 200, `"tenant":"ann"`); strings.Contains(one.body, "kept-secret") || strings.Contains(one.body, s.ShellEnvName) {
		t.Errorf("the task shows its shell: %s", one.body)
	}
	call("bob", "GET", "/v1/tasks/1", "", 404, "belongs to ann")
	call("bob", "DELETE", "/v1/tasks/1", "", 404, "belongs to ann")
	call("bob", "POST", "/v1/tasks", task+`,"after":[1]}`, 404, "belongs to another tenant")
	call("bob", "POST", "/v1/tasks", task+`,"tenant":"ann"}`, 403, "cannot submit for tenant ann")
	call("bob", "POST", "/v1/tasks", task+`,"user":{"uid":1001}}`, 422, "")
	call("ann", "PUT", "/v1/tenants/ann", `{}`, 403, "only an admin")

	if s := submit("ada", task+`}`); s.Tenant != "ada" || s.User.UID != 1003 {
		t.Errorf("an admin's task is %+v", s)
	}
	if s := submit("ada", task+`,"tenant":"bob"}`); s.Tenant != "bob" || s.User.UID != 1003 {
		t.Errorf("an admin's task for bob is %+v", s)
	}
	call("root", "PUT", "/v1/tenants/default", `{}`, 200, "")
	call("root", "GET", "/v1/whoami", "", 200, `"pays":"default"`)
	if s := submit("root", task+`}`); s.Tenant != "default" || s.User.UID != 0 {
		t.Errorf("root's task is %+v", s)
	}
	call("root", "PUT", "/v1/tenants/models", `{}`, 200, "")
	submit("root", task+`,"tenant":"models"}`)
	call("ada", "GET", "/v1/tasks/5/files", "", 403, "a model worker that runs as root")
	call("ada", "PUT", "/v1/tenants/ann", `{"limit_gpus":5}`, 200, "")
	call("another ann", "GET", "/v1/whoami", "", 403, "a previous user with your name") // Updating a tenant keeps its owner.

	// A token of a user's tenant gives no more than the user has.
	call("nobody", "GET", "/v1/whoami", "", 200, "")
	made, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "nobody"})
	ok(t, err)
	if a := w.call(made.Token, "POST", "/v1/tasks", task+`}`); a.status != 201 {
		t.Fatal(a.body)
	}
	w.host.Inspect(func(e *engine.Engine) { s = e.Task(e.LastTask()).Spec })
	if s.User == nil || s.User.UID != 65534 {
		t.Errorf("a token's task runs as %+v", s.User)
	}
	w.journalLacks("kept-secret")
	if left, err := filepath.Glob(filepath.Join(w.secrets.Dir, "*", ".shell-*")); err != nil || len(left) != 1 {
		t.Errorf("stored shells: %v, %v; want one", left, err)
	}

	session := func(header ...string) string {
		var s apitype.Session
		ok(t, json.Unmarshal([]byte(w.call("", "POST", "/v1/session", "", header...).body), &s))
		return "Bearer " + s.Token
	}
	page := session("Authorization", session("Peer", "ann"))
	for what, header := range map[string][]string{"a page": {"Authorization", page}, "a task of a token": {"Peer", "ann confined"}} {
		a := w.call("", "POST", "/v1/tasks", task+`,"shell":{"dir":"/here"}}`, header...)
		w.host.Inspect(func(e *engine.Engine) { s = e.Task(e.LastTask()).Spec })
		if shell, err := w.secrets.Shell("ann", s.ShellEnvName); a.status != 201 || err != nil || shell.Dir != "/here" || shell.Limits != nil {
			t.Errorf("a submission by %s is treated as coming from the user's shell: %d %+v, %v", what, a.status, shell, err)
		}
	}
}

// journalLacks checks that the journal does not contain a string.
func (w *world) journalLacks(text string) {
	w.t.Helper()
	ok(w.t, w.journal.Load(w.t.Context(), func(uint64, []byte) error { return nil }, func(seq uint64, b []byte) error {
		if strings.Contains(string(b), text) {
			w.t.Errorf("journal record %d contains the secret: %s", seq, b)
		}
		return nil
	}))
}
