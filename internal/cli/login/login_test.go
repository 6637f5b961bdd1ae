package login_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/login"
)

// The provider accepts a refresh token once, as RFC 9700, section 4.14.2, recommends for public clients.
func TestConcurrentRefresh(t *testing.T) {
	const fresh = "e30.eyJpYXQiOjEsImV4cCI6MzYwMX0.x" // valid for an hour
	var used atomic.Bool
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.FormValue("refresh_token") != "first" || used.Swap(true) {
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, `{"error":"invalid_grant"}`)
			return
		}
		fmt.Fprintf(w, `{"access_token":"opaque","refresh_token":"second","id_token":%q}`, fresh)
	}))
	defer provider.Close()
	file := login.File(filepath.Join(t.TempDir(), "gpupool", "login.json"))
	stale := login.Login{Token: "expired", RefreshToken: "first", Provider: apitype.LoginProvider{TokenURL: provider.URL}}
	keep := func() {
		if err := file.Update(func(all *login.Logins) error { all.Servers["s"] = stale; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	keep()
	var commands sync.WaitGroup
	for range 8 {
		commands.Go(func() {
			if token, err := file.TokenSource("s", stale)(t.Context()); token != fresh || err != nil {
				t.Errorf("got %q, %v", token, err)
			}
		})
	}
	commands.Wait()
	if info, err := os.Stat(string(file)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file: %v, %v", info, err)
	}
	keep()
	if _, err := file.TokenSource("s", stale)(t.Context()); err == nil || !strings.Contains(err.Error(), "run gpupool login s") {
		t.Errorf("with a refresh token that was used: %v", err)
	}
}

// Attach gives up at the status 401, and retries while the provider is unreachable.
func TestEndedLoginIsFinal(t *testing.T) {
	for _, c := range []struct {
		status int
		code   string
		want   client.Code
	}{
		{http.StatusBadRequest, "invalid_grant", client.CodeUnauthorized},
		{http.StatusForbidden, "invalid_grant", client.CodeUnauthorized},
		{http.StatusUnauthorized, "invalid_client", client.CodeUnauthorized},
		{http.StatusBadRequest, "temporarily_unavailable", client.CodeUnreachable},
		{http.StatusBadGateway, "", client.CodeUnreachable},
	} {
		provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(c.status)
			fmt.Fprintf(w, `{"error":%q}`, c.code)
		}))
		t.Cleanup(provider.Close)
		file := login.File(filepath.Join(t.TempDir(), "login.json"))
		stale := login.Login{Token: "expired", RefreshToken: "first", Provider: apitype.LoginProvider{TokenURL: provider.URL}}
		if err := file.Update(func(all *login.Logins) error { all.Servers["s"] = stale; return nil }); err != nil {
			t.Fatal(err)
		}
		for server, want := range map[string]client.Code{"s": c.want, "logged out": client.CodeUnauthorized} {
			_, err := file.TokenSource(server, stale)(t.Context())
			got, ok := errors.AsType[*client.Error](err)
			if !ok || got.Code != want || (got.Status == http.StatusUnauthorized) != (want == client.CodeUnauthorized) {
				t.Errorf("%+v, server %s: got %#v, want the code %s", c, server, err, want)
			}
		}
	}
}

// OIDC Core, section 12.2: the response to a refresh "might not contain an id_token".
func TestRefreshWithoutIDToken(t *testing.T) {
	const old, fresh = "e30.eyJpYXQiOjEsImV4cCI6MzYwMX0.old", "e30.eyJpYXQiOjEsImV4cCI6MzYwMX0.new"
	for access, want := range map[string]string{fresh: fresh, "opaque": old} {
		provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"access_token":%q,"refresh_token":"second"}`, access)
		}))
		t.Cleanup(provider.Close)
		file := login.File(filepath.Join(t.TempDir(), "login.json"))
		stale := login.Login{Token: old, RefreshToken: "first", Provider: apitype.LoginProvider{TokenURL: provider.URL}}
		if err := file.Update(func(all *login.Logins) error { all.Servers["s"] = stale; return nil }); err != nil {
			t.Fatal(err)
		}
		token, err := file.TokenSource("s", stale)(t.Context())
		if all, _ := file.Read(); err != nil || token != want || all.Servers["s"].RefreshToken != "second" {
			t.Errorf("with the access token %s: got %s, %v, and stored %+v", access, token, err, all)
		}
	}
}

// RFC 7009, section 2.1: a public client posts the token and its own ID.
func TestRevoke(t *testing.T) {
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.PostFormValue("token") != "refresh" || r.PostFormValue("client_id") != "gpupool" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer provider.Close()
	for id, revoked := range map[string]bool{"gpupool": true, "unknown": false} {
		l := login.Login{RefreshToken: "refresh", Provider: apitype.LoginProvider{ClientID: id, RevokeURL: provider.URL}}
		if err := l.Revoke(t.Context()); (err == nil) != revoked {
			t.Errorf("client %s: %v", id, err)
		}
	}
}
