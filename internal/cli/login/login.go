// Package login keeps the servers that a user has logged in to, and refreshes their tokens.
//
// It reads one small file per command, and calls the OIDC provider when a token is about to expire.
package login

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/oauth2"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// Login holds the credentials for one server.
type Login struct {
	Token string `json:"token"`
	CA    string `json:"ca,omitempty"` // file with the CAs of the server's and the provider's certificates

	// These are empty for a pasted token.
	Provider     apitype.LoginProvider `json:"provider,omitzero"`
	RefreshToken string                `json:"refresh_token,omitempty"`
	RefreshAt    time.Time             `json:"refresh_at,omitzero"`
}

// Logins is the content of the file.
type Logins struct {
	Current string           `json:"current,omitempty"` // the server of the last login
	Servers map[string]Login `json:"servers"`
}

// File is the path of a user's saved logins. It is empty if the user has no home directory.
type File string

// DefaultFile returns the user's file.
func DefaultFile() File {
	dir := os.Getenv("XDG_CONFIG_HOME")
	if dir == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return ""
		}
		dir = filepath.Join(home, ".config")
	}
	return File(filepath.Join(dir, "gpupool", "login.json"))
}

// Read returns the saved logins. A file that is missing, or that this user may not read, counts as empty.
func (f File) Read() (all Logins, err error) {
	b, err := os.ReadFile(string(f))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return all, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		return all, fmt.Errorf("cannot read %s: %w; remove it, and run gpupool login again", f, err)
	}
	return all, nil
}

// Update changes the logins under a lock. A provider may accept a refresh token only once, and many commands
// may run at the same time, on machines that share the home directory.
func (f File) Update(change func(*Logins) error) error {
	if f == "" {
		return errors.New("there is nowhere to keep the login: set $HOME or $XDG_CONFIG_HOME")
	}
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o700); err != nil {
		return err
	}
	lock, err := os.OpenFile(string(f)+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	_ = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX) // Some network file systems have no locks.
	all, err := f.Read()
	if err != nil {
		return err
	}
	if all.Servers == nil {
		all.Servers = map[string]Login{}
	}
	if err := change(&all); err != nil {
		return err
	}
	return f.write(&all)
}

func (f File) write(all *Logins) error {
	b, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	return datadir.Write(string(f), append(b, '\n'))
}

// TokenSource returns a function that gives a login's current token, and refreshes the token when that is due.
func (f File) TokenSource(server string, l Login) func(context.Context) (string, error) {
	var mu sync.Mutex
	return func(ctx context.Context) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if !l.refreshDue() {
			return l.Token, nil
		}
		err := f.Update(func(all *Logins) error {
			stored, known := all.Servers[server]
			if !known {
				return loginEnded("you have logged out of %s: run gpupool login %[1]s", server)
			}
			if stored.refreshDue() { // Otherwise another command has already refreshed it.
				// The provider may rotate the refresh token, and the new one must not be lost. So first check that the
				// file can be written, and do not let an interrupt cancel the refresh.
				if err := f.write(all); err != nil {
					return fmt.Errorf("cannot refresh your login: %w", err)
				}
				if err := stored.refresh(context.WithoutCancel(ctx), server); err != nil {
					return err
				}
			}
			l = stored
			all.Servers[server] = stored
			return nil
		})
		// A failed refresh does not matter while the current token is still valid.
		if _, expires := validity(l.Token); time.Now().Before(expires) {
			err = nil
		}
		return l.Token, err
	}
}

func (l *Login) refreshDue() bool { return l.RefreshToken != "" && !time.Now().Before(l.RefreshAt) }

// oauth returns the provider's client, and a context with the HTTP client for it.
func (l *Login) oauth(ctx context.Context) (context.Context, *oauth2.Config, error) {
	tls, err := client.TLS{CA: l.CA}.Config()
	p := l.Provider
	h := &http.Client{
		Timeout:   30 * time.Second,
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: tls, DisableKeepAlives: true},
	}
	return context.WithValue(ctx, oauth2.HTTPClient, h), &oauth2.Config{
		ClientID: p.ClientID,
		Scopes:   p.Scopes,
		Endpoint: oauth2.Endpoint{DeviceAuthURL: p.DeviceURL, TokenURL: p.TokenURL, AuthStyle: oauth2.AuthStyleInParams},
	}, err
}

func (l *Login) refresh(ctx context.Context, server string) error {
	ctx, config, err := l.oauth(ctx)
	if err != nil {
		return err
	}
	token, err := config.TokenSource(ctx, &oauth2.Token{RefreshToken: l.RefreshToken}).Token()
	if refused, ok := errors.AsType[*oauth2.RetrieveError](err); ok && endsLogin(refused) {
		return loginEnded("your login has expired (%s): run gpupool login %s", refused.ErrorCode, server)
	}
	if err != nil {
		return &client.Error{
			Code:   client.CodeUnreachable,
			Title:  "unreachable",
			Detail: fmt.Sprintf("cannot refresh your login at %s: %s", l.Provider.Issuer, err),
		}
	}
	return l.storeToken(token)
}

// endsLogin reports whether a provider has refused a refresh for good (RFC 6749, section 5.2), and is not just failing.
// Some providers send invalid_grant with another status than 400.
func endsLogin(answer *oauth2.RetrieveError) bool {
	switch answer.ErrorCode {
	case "invalid_grant":
		return true
	case "temporarily_unavailable", "server_error":
		return false
	}
	return answer.Response.StatusCode == http.StatusBadRequest || answer.Response.StatusCode == http.StatusUnauthorized
}

// loginEnded is the error that the server would give for the expired token. Commands that wait out an outage stop at it.
func loginEnded(format string, args ...any) error {
	return &client.Error{
		Status: http.StatusUnauthorized,
		Code:   client.CodeUnauthorized,
		Title:  http.StatusText(http.StatusUnauthorized),
		Detail: fmt.Sprintf(format, args...),
	}
}

// Revoke makes the refresh token invalid at the provider (RFC 7009).
func (l *Login) Revoke(ctx context.Context) error {
	ctx, _, err := l.oauth(ctx) // The error matters only if there is a token to revoke.
	if l.RefreshToken == "" || l.Provider.RevokeURL == "" {
		return nil
	}
	if err != nil {
		return err
	}
	resp, err := oauth2.NewClient(ctx, nil).PostForm(l.Provider.RevokeURL, url.Values{"token": {l.RefreshToken}, "client_id": {l.Provider.ClientID}}) //nolint:noctx // The client has a timeout.
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

// RunDeviceFlow logs in with the device flow (RFC 8628). show displays the verification URL and the user code.
func (l *Login) RunDeviceFlow(ctx context.Context, show func(address, code string)) error {
	ctx, config, err := l.oauth(ctx)
	if err != nil {
		return err
	}
	verifier := oauth2.GenerateVerifier() // Keycloak enforces a client's PKCE setting in the device flow too.
	device, err := config.DeviceAuth(ctx, oauth2.S256ChallengeOption(verifier))
	if err != nil {
		return fmt.Errorf("%s refused the login: %w; its client %s must be public and allow the device flow",
			l.Provider.Issuer, err, config.ClientID)
	}
	show(cmp.Or(device.VerificationURIComplete, device.VerificationURI), device.UserCode)
	token, err := config.DeviceAccessToken(ctx, device, oauth2.VerifierOption(verifier))
	if err != nil {
		return fmt.Errorf("the login was not confirmed: %w", err)
	}
	return l.storeToken(token)
}

// storeToken stores the ID token rather than the access token: with every provider the ID token's audience is gpupool,
// whereas an access token may be opaque.
func (l *Login) storeToken(token *oauth2.Token) error {
	id, _ := token.Extra("id_token").(string)
	if id == "" && l.RefreshToken != "" { // A refresh may omit the ID token (OIDC Core, section 12.2).
		id = token.AccessToken
		if strings.Count(id, ".") != 2 { // Not a JWT, so the server would reject it: keep the old ID token.
			id = l.Token
		}
	}
	if id == "" {
		return fmt.Errorf("%s returned no ID token: the server's auth.oidc.scopes must include openid", l.Provider.Issuer)
	}
	// Refresh after three quarters of the token's lifetime. Count from the local time, so that clock skew against the
	// provider does not matter.
	issued, expires := validity(id)
	l.Token = id
	l.RefreshToken = token.RefreshToken
	l.RefreshAt = time.Now().Add(expires.Sub(issued) * 3 / 4)
	return nil
}

// validity reads the issue and expiry times of a JWT. Only the server verifies its signature.
func validity(jwt string) (issued, expires time.Time) {
	var claims struct{ Iat, Exp float64 }
	if parts := strings.Split(jwt, "."); len(parts) == 3 {
		payload, _ := base64.RawURLEncoding.DecodeString(parts[1])
		_ = json.Unmarshal(payload, &claims) // An unparsable token counts as expired.
	}
	return time.Unix(cmp.Or(int64(claims.Iat), time.Now().Unix()), 0), time.Unix(int64(claims.Exp), 0)
}
