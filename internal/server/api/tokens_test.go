package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
)

// clock is a fake clock for the API.
type clock struct{ at time.Time }

func (c *clock) now() time.Time { return c.at }

// timed returns a test server and its fake clock.
func timed(t *testing.T) (*world, *clock) {
	t.Helper()
	c := &clock{at: time.Now()}
	return start(t, options{change: func(cfg *api.Config) { cfg.Now = c.now }}), c
}

func (w *world) whoami(token string) response { return w.call(token, "GET", "/v1/whoami", "") }

// Only a caller with the correct secret learns that a token has expired.
func TestTokenExpiry(t *testing.T) {
	w, c := timed(t)
	short, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Name: "ci", Role: "tenant", Tenant: "alice", ExpiresIn: "1h"})
	ok(t, err)
	usual, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "viewer"})
	ok(t, err)
	ever, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "operator", ExpiresIn: "never"})
	ok(t, err)
	if ever.Expires != nil || usual.Expires.Sub(c.at).Round(time.Hour) != 90*24*time.Hour || short.Expires.Sub(c.at).Round(time.Second) != time.Hour {
		t.Errorf("they expire at %v, %v, %v", ever.Expires, usual.Expires, short.Expires)
	}
	me, err := w.client(short.Token).Whoami(t.Context())
	ok(t, err)
	if me.Name != "ci" || me.ID != short.ID || me.Role != "tenant" || me.Tenant != "alice" || me.Expires == nil {
		t.Errorf("whoami says %+v", me)
	}
	c.at = c.at.Add(time.Hour)
	a := w.whoami(short.Token)
	if a.status != 401 || !strings.Contains(a.body, "expired at") || !strings.Contains(a.body, "ask an admin for another") {
		t.Errorf("an expired token: got %d %s", a.status, a.body)
	}
	guess := short.Token[:len(short.Token)-1] + "x"
	if a := w.whoami(guess); a.status != 401 || strings.Contains(a.body, "expired") {
		t.Errorf("a guess at an expired token: got %d %s", a.status, a.body)
	}
	c.at = c.at.Add(91 * 24 * time.Hour)
	for token, want := range map[string]int{usual.Token: 401, ever.Token: 200, w.adminToken: 200, w.aliceToken: 401} {
		if a := w.whoami(token); a.status != want {
			t.Errorf("%.12s… after 91 days: got %d %s, want %d", token, a.status, a.body, want)
		}
	}
	// Creating a token deletes those that expired long ago.
	_, err = w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice"})
	ok(t, err)
	all, err := w.admin.Tokens(t.Context())
	ok(t, err)
	for _, x := range all {
		if x.ID == short.ID || x.ID == usual.ID && !x.Expired {
			t.Errorf("it is listed: %+v", x)
		}
	}
}

// After a rotation both secrets work for the overlap period, but not beyond the token's expiry.
// By a wrong year every key has long expired. Creating a token then must not delete them.
func TestKeysSurviveAWrongYear(t *testing.T) {
	w, c := timed(t)
	step := func(by time.Duration) {
		c.at = c.at.Add(by)
		_, err := w.host.Apply(t.Context(), engine.SetClock{ClockSet: engine.ClockSet{Step: by}})
		ok(t, err)
	}
	key, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice"})
	ok(t, err)
	const years = 3 * 365 * 24 * time.Hour
	step(years)
	_, err = w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "viewer"})
	ok(t, err)
	if a := w.whoami(key.Token); !strings.Contains(a.body, "expired at") {
		t.Errorf("in the wrong year: got %d %s", a.status, a.body)
	}
	step(-years)
	if a := w.whoami(key.Token); a.status != 200 {
		t.Errorf("in the right year: got %d %s", a.status, a.body)
	}
}

func TestTokenRotation(t *testing.T) {
	w, c := timed(t)
	first, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice", ExpiresIn: "10h"})
	ok(t, err)
	c.at = c.at.Add(time.Hour)
	second, err := w.admin.RotateToken(t.Context(), first.ID, apitype.Rotation{Overlap: "30m"})
	ok(t, err)
	if second.ID != first.ID || second.Token == first.Token || second.Tenant != "alice" || second.OldUntil.Sub(c.at).Round(time.Second) != 30*time.Minute || second.Expires.Sub(c.at).Round(time.Second) != 10*time.Hour {
		t.Errorf("rotated into %+v", second.TokenInfo)
	}
	check := func(when string, want map[string]int) {
		t.Helper()
		for token, status := range want {
			if a := w.whoami(token); a.status != status {
				t.Errorf("%s: got %d %s, want %d", when, a.status, a.body, status)
			}
		}
	}
	check("in the overlap", map[string]int{first.Token: 200, second.Token: 200})
	c.at = c.at.Add(30 * time.Minute)
	check("after it", map[string]int{first.Token: 401, second.Token: 200})
	if a := w.whoami(first.Token); !strings.Contains(a.body, "was rotated") {
		t.Errorf("the rotated token is rejected with %s", a.body)
	}
	third, err := w.admin.RotateToken(t.Context(), first.ID, apitype.Rotation{Overlap: "0s", ExpiresIn: "1m"})
	ok(t, err)
	check("without an overlap", map[string]int{first.Token: 401, second.Token: 401, third.Token: 200})
	c.at = c.at.Add(time.Minute)
	check("after expiry", map[string]int{third.Token: 401})
	ok(t, w.admin.RevokeToken(t.Context(), first.ID))
	check("revoked", map[string]int{first.Token: 401, second.Token: 401, third.Token: 401})
	_, err = w.admin.RotateToken(t.Context(), first.ID, apitype.Rotation{})
	refused(t, err, work.CodeNotFound)
	_, err = w.admin.RotateToken(t.Context(), "admin", apitype.Rotation{})
	refused(t, err, work.CodeConflict) // The test's admin token has no file.
	refused(t, w.admin.RevokeToken(t.Context(), "admin"), work.CodeConflict)
}

func TestRotationDoesNotExtendTheOldSecret(t *testing.T) {
	for _, rotatedAfter := range []time.Duration{30 * time.Minute, 2 * time.Hour} {
		w, c := timed(t)
		old, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice", ExpiresIn: "1h"})
		ok(t, err)
		c.at = c.at.Add(rotatedAfter)
		fresh, err := w.admin.RotateToken(t.Context(), old.ID, apitype.Rotation{})
		ok(t, err)
		c.at = c.at.Add(45 * time.Minute)
		if a, b := w.whoami(old.Token).status, w.whoami(fresh.Token).status; a != 401 || b != 200 {
			t.Errorf("rotated after %s: the expired secret gets %d and the new one %d, want 401 and 200", rotatedAfter, a, b)
		}
	}
}

// Invalid token specs are rejected.
func TestTokensRefused(t *testing.T) {
	w := start(t, options{})
	for _, x := range []struct {
		body   string
		status int
		says   string
	}{
		{`{"role":"tenant"}`, 409, "needs a tenant"},
		{`{"role":"tenant","tenant":"nobody"}`, 404, "not found"},
		{`{"role":"admin","tenant":"alice"}`, 409, "acts for every tenant"},
		{`{"role":"root"}`, 422, "invalid request"},
		{`{}`, 422, "invalid request"},
		{`{"role":"viewer","expires_in":"soon"}`, 422, "expected a duration"},
		{`{"role":"viewer","expires_in":"0s"}`, 422, "expected a duration"},
		{`{"role":"viewer","expires_in":"99999999h"}`, 422, "expected a duration"},
	} {
		if a := w.call(w.adminToken, "POST", "/v1/tokens", x.body); a.status != x.status || !strings.Contains(a.body, x.says) {
			t.Errorf("%s: got %d %s, want %d with %q", x.body, a.status, a.body, x.status, x.says)
		}
	}
	for range 150 { // and the one that bob has
		_, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "viewer", Tenant: "bob"})
		ok(t, err)
	}
	all, err := w.admin.Tokens(t.Context())
	ok(t, err)
	if len(all) != 152 { // one is alice's
		t.Errorf("there are %d tokens", len(all))
	}
	page := w.call(w.adminToken, "GET", "/v1/tokens?limit=60", "").body
	if strings.Contains(page, `"hash"`) || strings.Contains(page, "gpk_") || strings.Count(page, `"id"`) != 60 {
		t.Errorf("a page is %s", page)
	}
}

// Tokens survive a restart, including legacy ones without a name or expiry. Events omit their hashes.
func TestTokensOverRestart(t *testing.T) {
	w := start(t, options{})
	before := w.host.LastEvent()
	x, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: "alice"})
	ok(t, err)
	for ev, err := range w.admin.Events(t.Context(), client.EventQuery{After: before}) {
		ok(t, err)
		if fact, is := ev.Fact.(map[string]any); ev.Kind != "token.set" || !is || strings.Contains(toJSON(t, fact), api.HashToken(x.Token)) {
			t.Errorf("got %+v, want a token.set event without the hash", ev)
		}
		break
	}
	w.stop()
	const old = "gpt_alice_0123456789abcdef"
	rec, err := engine.Encode(work.TimeOf(time.Now()), engine.TenantSet{Tenant: work.Tenant{Name: "alice", Tokens: []string{api.HashToken(old)}}})
	ok(t, err)
	_, err = w.journal.Append(t.Context(), [][]byte{rec})
	ok(t, err)
	for _, from := range []string{"the journal", "a snapshot"} {
		w.run()
		for _, token := range []string{x.Token, w.aliceToken, old} {
			if r := w.served(token); r != 200 {
				t.Errorf("after a restart from %s %.8s… gets %d", from, token, r)
			}
		}
		_, err = w.host.Apply(t.Context(), engine.SetTenant{Tenant: work.Tenant{Name: "alice", Weight: 2}})
		ok(t, err)
		if r := w.served(old); r != 200 {
			t.Errorf("once its tenant has changed, a token of an older version gets %d", r)
		}
		w.stop()
	}
	w.run()
	_, err = w.host.Apply(t.Context(), engine.RemoveTenant{Name: "alice"})
	ok(t, err)
	for _, token := range []string{x.Token, w.aliceToken, old} {
		if r := w.served(token); r != 401 {
			t.Errorf("without its tenant %.8s… gets %d", token, r)
		}
	}
}

func TestRevokedCursorIsAnError(t *testing.T) {
	w := start(t, options{})
	var page apitype.Page[apitype.TokenInfo]
	decode(t, w.call(w.adminToken, "GET", "/v1/tokens?limit=1", ""), &page)
	ok(t, w.admin.RevokeToken(t.Context(), page.Next))
	w.expect(w.adminToken, "GET /v1/tokens?after="+page.Next, 409, "list the tokens again")
}
