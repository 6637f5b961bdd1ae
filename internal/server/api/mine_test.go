package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// team signs everybody in to the tenant alice.
type team struct{}

func (team) Verify(_ context.Context, token string) (auth.Identity, error) {
	return auth.Identity{Kind: auth.KindOIDC, ID: token, Role: work.RoleTenant, Tenant: "alice"}, nil
}

func TestMineLeavesOutColleagues(t *testing.T) {
	w := start(t, options{change: func(c *api.Config) { c.OIDC = team{} }})
	type member func(method, path, body string) string
	local := func(id auth.Identity) member {
		return func(method, path, body string) string { return w.asPeer(id, method, path, body).Body.String() }
	}
	remote := func(token string) member {
		return func(method, path, body string) string { return w.call(token, method, path, body).body }
	}
	submit := func(m member, tenant, name string) {
		m(http.MethodPost, "/v1/tasks", fmt.Sprintf(`{"command":["work"],"hold":true,"tenant":%q,"name":%q}`, tenant, name))
	}
	want := func(m member, tenant, names string) {
		t.Helper()
		var page apitype.Page[apitype.Task]
		ok(t, json.Unmarshal([]byte(m(http.MethodGet, "/v1/tasks?mine=true&tenant="+tenant, "")), &page))
		var got []string
		for _, task := range page.Items {
			got = append(got, task.Name)
		}
		if fmt.Sprint(got) != "["+names+"]" {
			t.Errorf("of tenant %s: got %v, want %s", tenant, got, names)
		}
	}
	admin := remote(w.adminToken)

	ann, ben := local(login("ann", "lab", "gid 500", 1001)), local(login("ben", "lab", "gid 500", 1002))
	submit(ann, "lab", "ann")
	submit(ben, "lab", "ben")
	labToken := remote(w.token("lab"))
	submit(labToken, "lab", "token")
	submit(admin, "lab", "admin")
	want(ann, "lab", "ann")
	want(labToken, "lab", "token")
	want(admin, "", "ann ben token admin")

	eve := local(login("eve", "eve", "uid 1003", 1003))
	submit(eve, "eve", "local")
	laptop := remote(w.token("eve"))
	submit(laptop, "eve", "laptop")
	want(eve, "eve", "local laptop")
	want(laptop, "eve", "local laptop")

	old, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice"})
	ok(t, err)
	first, kim := remote(w.aliceToken), remote("k.i.m")
	submit(first, "alice", "first")
	submit(remote(old.Token), "alice", "second")
	submit(kim, "alice", "kim")
	submit(remote("l.e.e"), "alice", "lee")
	submit(admin, "alice", "admin")
	want(first, "alice", "first admin")
	want(kim, "alice", "kim admin")
	admin(http.MethodDelete, "/v1/tokens/"+old.ID, "")
	want(first, "alice", "first second admin")
}
