package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/api"
)

// A sign-in link works once and gives its creator's identity. The session ends when it expires or the creator's
// token is revoked.
func TestSession(t *testing.T) {
	now := time.Now()
	w := start(t, options{change: func(c *api.Config) { c.Now = func() time.Time { return now } }})
	link, err := w.alice.OpenSession(t.Context())
	ok(t, err)
	if a := w.whoami(link.Token); a.status != 401 {
		t.Errorf("a sign-in link was accepted as an API token: %s", a.body)
	}
	open := func(token string) apitype.Session {
		t.Helper()
		s, err := w.client(token).OpenSession(t.Context())
		ok(t, err)
		return s
	}
	refused := func(what, token string) {
		t.Helper()
		if a := w.whoami(token); a.status != 401 || !strings.Contains(a.body, "gpupool open") {
			t.Errorf("%s counts: %d %s", what, a.status, a.body)
		}
	}
	if _, err := w.client(link.Token).OpenSession(t.Context()); err == nil {
		t.Error("a link that was used as an API token still signs in")
	}
	link = open(w.aliceToken)
	page := open(link.Token)
	if a := w.whoami(page.Token); a.status != 200 || !strings.Contains(a.body, `"tenant":"alice"`) {
		t.Errorf("whoami with the session token: %d %s", a.status, a.body)
	}
	if _, err := w.client(link.Token).OpenSession(t.Context()); err == nil {
		t.Error("a link signs in twice")
	}
	late := open(w.aliceToken)
	now = now.Add(6 * time.Minute)
	if _, err := w.client(late.Token).OpenSession(t.Context()); err == nil {
		t.Error("an expired link signs in")
	}
	again := open(open(page.Token).Token)
	if !again.Expires.Equal(page.Expires) {
		t.Errorf("a derived session expires at %s, its parent at %s", again.Expires, page.Expires)
	}
	page = open(open(w.aliceToken).Token)
	w.revoke(w.aliceToken)
	refused("a revoked token's session", page.Token)
	other := open(open(w.bobToken).Token)
	now = now.Add(12 * time.Hour)
	refused("an expired session", other.Token)
}

// revoke removes a token.
func (w *world) revoke(token string) {
	w.t.Helper()
	id, _, _ := strings.Cut(strings.TrimPrefix(token, "gpk_"), "_")
	ok(w.t, w.admin.RevokeToken(w.t.Context(), id))
}
