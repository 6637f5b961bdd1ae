package server

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	osuser "os/user"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// teamsFile reads a configuration as the server does, without its bad entries.
func teamsFile(t *testing.T, text string) config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "gpupool.yaml")
	must(t, os.WriteFile(file, []byte(text+"\naudit: {keep: false}"), 0o600))
	c, err := config.LoadValid(file)
	must(t, err)
	return c
}

func withTeams(t *testing.T, text string, test func(t *testing.T, s leader, admin user)) {
	withLeaderOf(t, teamsFile(t, text), "8xH100-80GB", func(t *testing.T, s leader) {
		token, err := os.ReadFile(s.opts.Config.DataPath(datadir.AdminToken))
		must(t, err)
		test(t, s, user{t, s.handler(s.loop), strings.TrimSpace(string(token))})
	})
}

func decoded[T any](u user, method, path, body string) (out T) {
	u.t.Helper()
	must(u.t, json.Unmarshal(u.must(method, path, body), &out))
	return out
}

func (u user) quota(path string) apitype.Tenant {
	u.t.Helper()
	return decoded[apitype.Tenant](u, http.MethodGet, "/v1/"+path, "")
}

func (u user) as(tenant string) user {
	token := decoded[apitype.NewToken](u, http.MethodPost, "/v1/tokens", `{"role":"tenant","tenant":"`+tenant+`"}`)
	return user{u.t, u.handler, token.Token}
}

func TestMemberSeesItsTeamsTotalAndNothingOfOthers(t *testing.T) {
	withTeams(t, `
tenants: [{name: ann}, {name: bob}, {name: cy}, {name: solo}]
teams: [{name: vision, members: [ann, bob], limit_gpus: 3}, {name: speech, members: [cy], limit_gpus: 1}]`, func(t *testing.T, s leader, admin user) {
		for _, tenant := range []string{"ann", "bob", "bob", "bob", "cy", "cy", "solo"} {
			admin.submit(tenant, "1")
		}
		time.Sleep(time.Hour)
		admin.submit("solo", "1")
		ann := admin.as("ann")
		if team := ann.quota("teams/vision"); team.HeldGPUs != 3 || team.Running != 3 || team.Waiting != 1 || ann.quota("tenants/ann").Team != "vision" {
			t.Errorf("ann sees %+v", team)
		}
		for _, path := range []string{"teams", "tenants", "teams/vision", "report?by=team", "tasks"} {
			body := string(ann.must(http.MethodGet, "/v1/"+path, ""))
			if slices.ContainsFunc([]string{"bob", "speech", "solo"}, func(name string) bool { return strings.Contains(body, name) }) {
				t.Errorf("%s tells ann of others: %s", path, body)
			}
		}
		rows := decoded[apitype.Report](ann, http.MethodGet, "/v1/report?by=team", "").Rows
		if len(rows) != 2 || rows[0].Tenant != "" || int(rows[0].HeldHours) != 3 || rows[1].Tenant != "ann" || int(rows[1].HeldHours) != 1 {
			t.Errorf("ann's report has %+v", rows)
		}
		if teams := decoded[apitype.Page[apitype.Tenant]](admin.as("solo"), http.MethodGet, "/v1/teams", ""); len(teams.Items) != 0 {
			t.Errorf("a tenant without a team sees %+v", teams)
		}
		for _, c := range []struct {
			by           user
			method, path string
			want         int
		}{
			{ann, http.MethodGet, "teams/speech", http.StatusNotFound},
			{ann, http.MethodGet, "teams/none-such", http.StatusNotFound},
			{ann, http.MethodGet, "tenants/bob", http.StatusForbidden},
			{ann, http.MethodDelete, "tasks/2", http.StatusNotFound},
			{ann, http.MethodPut, "teams/vision", http.StatusForbidden},
			{ann, http.MethodDelete, "teams/vision", http.StatusForbidden},
			{user{t, admin.handler, "wrong"}, http.MethodGet, "teams", http.StatusUnauthorized},
			{admin, http.MethodDelete, "teams/vision", http.StatusConflict},
			{admin, http.MethodPut, "teams/a%20b", http.StatusConflict},
		} {
			if got := c.by.call(c.method, "/v1/"+c.path, map[string]string{http.MethodPut: "{}"}[c.method]); got.Code != c.want {
				t.Errorf("%s %s: %d %s, want %d", c.method, c.path, got.Code, got.Body, c.want)
			}
		}
		metrics := string(admin.must(http.MethodGet, "/metrics", ""))
		for _, line := range []string{`team_held_gpus{team="vision"} 3`, `team_limit_gpus{team="speech"} 1`,
			`team_waiting_tasks{team="vision"} 1`, `team_member{team="vision",tenant="bob"} 1`} {
			if !strings.Contains(metrics, "gpupool_"+line) {
				t.Errorf("the metrics lack %s", line)
			}
		}
	})
}

func TestBadTeamStaysAsItWas(t *testing.T) {
	withTeams(t, "teams: [{name: vision, members: [ann], limit_gpus: 3}, {name: speech, limit_gpus: 1}]", func(t *testing.T, s leader, admin user) {
		admin.must(http.MethodPut, "/v1/tenants/ann", "{}")
		admin.must(http.MethodPut, "/v1/tenants/solo", `{"guarantee_gpus":2}`)
		for bad, want := range map[string]string{
			"limit_gpus: -1":  "teams[1].limit_gpus: expected 0 to",
			"members: [solo]": "run gpupool quota set solo --guarantee 0",
			"members: [cy]}]\ntenants: [{name: cy, guarantee_gpus: 1": "remove guarantee_gpus from its entry",
		} {
			must(t, s.apply(t.Context(), teamsFile(t, "teams: [{name: speech, limit_gpus: 2},\n  {name: vision, "+bad+"}]")))
			vision := admin.quota("teams/vision")
			if vision.LimitGPUs != 3 || !strings.Contains(vision.Problem, want) || !strings.Contains(vision.Problem, "[2:") {
				t.Errorf("%s: %+v", bad, vision)
			}
			if admin.quota("tenants/ann").Team != "vision" || admin.quota("tenants/solo").Guarantee != 2 || admin.quota("teams/speech").LimitGPUs != 2 {
				t.Errorf("%s: the rest has not applied, or a member has changed", bad)
			}
		}
		must(t, s.apply(t.Context(), teamsFile(t, "")))
		if admin.quota("tenants/ann").Team != "" || admin.call(http.MethodGet, "/v1/teams/vision", "").Code != http.StatusNotFound {
			t.Error("a team that the file no longer lists is still there")
		}
	})
}

func TestUnixGroupJoinsATeam(t *testing.T) {
	root, err := osuser.LookupId("0")
	must(t, err)
	group, err := osuser.LookupGroupId(root.Gid)
	must(t, err)
	file := fmt.Sprintf(`teams: [{name: vision, members: ["@%s"], limit_gpus: 1}]`, group.Name)
	withTeams(t, file, func(t *testing.T, s leader, admin user) {
		path := "tenants/" + root.Username
		admin.must(http.MethodPut, "/v1/"+path, `{"guarantee_gpus":1}`)
		if got := admin.quota(path); got.Team != "" || !strings.Contains(got.TeamProblem, "stays outside") {
			t.Errorf("with a guarantee: %+v", got)
		}
		admin.must(http.MethodPut, "/v1/"+path, "{}")
		must(t, s.apply(t.Context(), teamsFile(t, "teams: [{name: vision, weight: heavy}]"))) // Its groups are still looked up.
		if got := admin.quota(path); got.Team != "vision" {
			t.Errorf("without one: %+v", got)
		}
	})
}

func TestWritingBackATemporaryQuotaDoesNotMakeItLast(t *testing.T) {
	withTeams(t, "", func(t *testing.T, s leader, admin user) {
		put := func(body string) { admin.must(http.MethodPut, "/v1/tenants/ann", body) }
		inAnHour := func() string { return `"until":"` + time.Now().Add(time.Hour).Format(time.RFC3339) + `"` }
		put(`{"limit_gpus":2}`)
		put(`{"limit_gpus":8,` + inAnHour() + `}`)
		put(`{"limit_gpus":8,"weight":3}`)
		if got := admin.quota("tenants/ann"); got.LimitGPUs != 8 || got.Then == nil || got.Then.LimitGPUs != 2 || got.Then.Weight != 3 {
			t.Errorf("before its end: %+v", got)
		}
		time.Sleep(2 * time.Hour)
		if got := admin.quota("tenants/ann"); got.LimitGPUs != 2 || got.Weight != 3 || got.Until != nil {
			t.Errorf("after its end: %+v", got)
		}

		put(`{"limit_gpus":8,"fields":"limit_gpus",` + inAnHour() + `}`)
		put(`{"limit_gpus":8,"fields":"limit_gpus"}`)
		if got := admin.quota("tenants/ann"); got.LimitGPUs != 8 || got.Weight != 3 || got.Until != nil {
			t.Errorf("once it is named: %+v", got)
		}
		for _, bad := range []string{`{"fields":"limit"}`, `{"limit_gpus":1,"until":"9999-01-01T00:00:00Z"}`, `{"default":true,` + inAnHour() + `}`} {
			if got := admin.call(http.MethodPut, "/v1/tenants/ann", bad); !strings.Contains(got.Body.String(), `"code":"invalid"`) {
				t.Errorf("%s: %d %s", bad, got.Code, got.Body)
			}
		}
	})
}
