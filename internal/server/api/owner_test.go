package api_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

func TestOnlyAnAdminsOwnTaskMayJoinTheModels(t *testing.T) {
	w := start(t, options{})
	srv := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		id := auth.Identity{Kind: auth.KindUser, ID: "uid 1003", Name: "ada", Role: work.Role(r.Header.Get("Role")), DefaultTenant: "ada", Owner: "uid 1003"}
		if id.Role == work.RoleTenant {
			id.Tenant = id.DefaultTenant
		}
		w.handler.ServeHTTP(rw, r.WithContext(auth.WithPeer(r.Context(), func() (auth.Identity, error) { return id, nil })))
	}))
	defer srv.Close()
	w.url = srv.URL
	for _, c := range []struct {
		role   work.Role
		tenant string
		want   bool
	}{{work.RoleAdmin, "", true}, {work.RoleAdmin, "ada", true}, {work.RoleAdmin, "alice", false}, {work.RoleOperator, "", false}, {work.RoleTenant, "", false}} {
		body, _ := json.Marshal(apitype.TaskSpec{Command: []string{"work"}, GPUs: "1/7", Tenant: c.tenant})
		answer := w.call("", "POST", "/v1/tasks", string(body), "Role", string(c.role))
		if answer.status != http.StatusCreated {
			t.Fatalf("%+v: %s", c, answer.body)
		}
		var task apitype.Task
		ok(t, json.Unmarshal([]byte(answer.body), &task))
		w.host.Inspect(func(e *engine.Engine) {
			if got := e.Task(work.TaskID(task.ID)).Spec.ByOwner; got != c.want {
				t.Errorf("%+v: got %t", c, got)
			}
		})
	}
}
