package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
)

func TestOnlyListedTenantsStartPods(t *testing.T) {
	const inImage, inHome = `{"command":["work"],"image":"any"}`, `{"command":["work"]}`
	for _, sharedHome := range []bool{false, true} {
		w := start(t, options{
			pools:  []work.Pool{{Name: "main", Mode: work.Dynamic, OnKubernetes: true}},
			change: func(c *api.Config) { c.RunTenants, c.SharedHome = []string{"alice"}, sharedHome },
		})
		for name, c := range map[string]struct {
			token, path, body string
			isRefused         bool
		}{
			"a listed tenant":         {w.aliceToken, "/v1/tasks", inImage, false},
			"another tenant":          {w.bobToken, "/v1/tasks", inImage, true},
			"without an image":        {w.bobToken, "/v1/tasks", inHome, !sharedHome},
			"a lease":                 {w.bobToken, "/v1/leases", `{"gpus":"1"}`, false},
			"an admin for the tenant": {w.adminToken, "/v1/tasks", `{"command":["work"],"image":"any","tenant":"bob"}`, false},
		} {
			got := w.call(c.token, "POST", c.path, c.body)
			isRefused := got.status == http.StatusForbidden && strings.Contains(got.body, "add bob to kubernetes.run_tenants")
			if isRefused != c.isRefused || !isRefused && got.status != http.StatusCreated {
				t.Errorf("%s, with shared homes %t: got %d %s", name, sharedHome, got.status, got.body)
			}
		}
	}
}
