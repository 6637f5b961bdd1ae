package api

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/oauth2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// signInProvider is implemented by a Verifier that supports interactive sign-in.
type signInProvider interface {
	Provider(ctx context.Context) (apitype.LoginProvider, error)
	AuthCodeConfig(ctx context.Context, redirect string) (*oauth2.Config, error)
	Redeem(ctx context.Context, redirect, code, verifier string) (auth.Identity, error)
}

// The web UI signs in by the authorization code flow with PKCE. The flow's state is kept in a cookie, so that any
// server can handle the callback. The result is a single-use sign-in link, as from `gpupool open`.
const (
	signInCookie       = "gpupool-sign-in"
	signInCallbackPath = "/auth/callback"
	signInSessionPath  = "/auth/session"
)

func (a *authenticator) signInRoutes(mux *http.ServeMux) {
	provider, ok := a.OIDC.(signInProvider)
	if !ok {
		a.serveStatic(mux, apitype.LoginPath, "application/json", func() ([]byte, error) { return json.Marshal(apitype.LoginProvider{}) })
		return
	}
	handle := func(pattern string, h func(http.ResponseWriter, *http.Request, signInProvider) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := h(w, r, provider); err != nil {
				a.rejectCaller(w, r, err)
			}
		})
	}
	handle("GET "+apitype.LoginPath, func(w http.ResponseWriter, r *http.Request, p signInProvider) error {
		info, err := p.Provider(r.Context())
		return sendJSON(w, info, err)
	})
	handle("GET /auth/login", beginSignIn)
	handle("GET "+signInCallbackPath, a.finishSignIn)
	// This route exchanges the sign-in link for a session. Unlike POST /v1/session, it serves viewers too.
	handle("POST "+signInSessionPath, func(w http.ResponseWriter, r *http.Request, _ signInProvider) error {
		c, err := a.sessionCaller(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), r)
		if err != nil || !c.viaLink {
			return unauthenticated("this sign-in has expired: sign in again")
		}
		rec := auditRecordOf(r.Context())
		rec.caller = c
		rec.operation = "open-session"
		rec.mutates = true
		session, err := a.issueLinkOrSession(r.Context(), c)
		return sendJSON(w, session, err)
	})
}

func sendJSON(w http.ResponseWriter, v any, err error) error {
	if err == nil {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v) // The client may have disconnected.
	}
	return err
}

// beginSignIn sends the browser to the provider, which accepts only the redirect addresses that an admin has
// registered.
func beginSignIn(w http.ResponseWriter, r *http.Request, p signInProvider) error {
	secure := r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https"
	redirect := url.URL{Scheme: "http", Host: r.Host, Path: signInCallbackPath}
	if secure {
		redirect.Scheme = "https"
	}
	client, err := p.AuthCodeConfig(r.Context(), redirect.String())
	if err != nil {
		return err
	}
	state := randomHex(16)
	verifier := oauth2.GenerateVerifier()
	pending := url.Values{"state": {state}, "verifier": {verifier}, "redirect": {client.RedirectURL}}
	http.SetCookie(w, &http.Cookie{ //nolint:gosec // Secure would break sign-in over HTTP on loopback.
		Name:     signInCookie,
		Value:    pending.Encode(),
		Path:     signInCallbackPath,
		MaxAge:   600,
		HttpOnly: true,
		Secure:   secure,
		SameSite: http.SameSiteLaxMode,
	})
	http.Redirect(w, r, client.AuthCodeURL(state, oauth2.S256ChallengeOption(verifier)), http.StatusFound)
	return nil
}

func (a *authenticator) finishSignIn(w http.ResponseWriter, r *http.Request, p signInProvider) error {
	http.SetCookie(w, &http.Cookie{Name: signInCookie, Path: signInCallbackPath, MaxAge: -1}) //nolint:gosec // It has no value.
	link, err := a.redeemSignIn(r, p)
	if err != nil { // Plain text, because the browser shows this response to the user.
		status := http.StatusForbidden
		if a.limits.countAuthFailure(r.RemoteAddr, a.now()) != nil {
			status = http.StatusTooManyRequests
		}
		http.Error(w, "The sign-in failed: "+err.Error(), status)
		return nil
	}
	http.Redirect(w, r, "/#oidc="+link.Token, http.StatusFound)
	return nil
}

func (a *authenticator) redeemSignIn(r *http.Request, p signInProvider) (link apitype.Session, err error) {
	var pending url.Values
	if cookie, err := r.Cookie(signInCookie); err == nil {
		pending, _ = url.ParseQuery(cookie.Value) // A malformed cookie fails the state check below.
	}
	params := r.URL.Query()
	if state := pending.Get("state"); state == "" || subtle.ConstantTimeCompare([]byte(state), []byte(params.Get("state"))) != 1 {
		return link, errors.New("it was not started in this browser, or has expired: open the web UI and sign in again")
	}
	if params.Has("error") {
		return link, fmt.Errorf("the OIDC provider answered %s: %s", params.Get("error"), params.Get("error_description"))
	}
	id, err := p.Redeem(r.Context(), pending.Get("redirect"), params.Get("code"), pending.Get("verifier"))
	if err != nil {
		return link, err
	}
	c, err := a.externalCaller(id)
	if err != nil {
		return link, err
	}
	return a.issueLinkOrSession(r.Context(), c)
}
