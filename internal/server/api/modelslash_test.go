package api_test

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestModelNameWithSlashNeedsNoEscape(t *testing.T) {
	w := start(t, options{})
	for _, m := range []apitype.ModelSpec{{Name: "org/name", Aliases: []string{"hf.co/org/name:Q4"}}, {Name: "org/private", Tenants: []string{"bob"}}} {
		m.Command = []string{"sh"}
		_, err := w.admin.PutModel(t.Context(), m)
		ok(t, err)
	}
	for _, c := range []struct {
		target, key string
		status      int
		says        string
	}{
		{"GET /v1/models/org/name", w.aliceToken, 200, `"id":"org/name"`},
		{"GET /v1/models/org%2Fname", w.aliceToken, 200, `"id":"org/name"`},
		{"GET /v1/models/hf.co/org/name:Q4?beta=true", w.aliceToken, 200, `"id":"org/name"`},
		{"GET /v1/models/org/name", "", 401, ""},
		{"GET /v1/models/org/private", w.aliceToken, 404, "not found"},
		{"GET /v1/models/org/name/", w.aliceToken, 404, "there is no"},
		{"GET /v1/models/org/load", w.adminToken, 405, "takes POST"},
		{"DELETE /v1/models/org/name", w.adminToken, 404, "there is no"},
	} {
		if got := w.serveModelAPI(c.target, "X-Api-Key", c.key); got.Code != c.status || !strings.Contains(got.Body.String(), c.says) {
			t.Errorf("%s: got %d %s, want %d %s", c.target, got.Code, got.Body, c.status, c.says)
		}
	}
}
