package auth

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"
)

// OIDC verifies the JWTs of one issuer. Discovery is deferred until the first token, so the server can start while
// the issuer is down.
type OIDC struct {
	opts   OIDCOptions
	client *http.Client

	mu           sync.Mutex
	verifier     *oidc.IDTokenVerifier // nil until discovery succeeds
	revokeURL    string
	endpoint     oauth2.Endpoint // set once, with verifier
	failedAt     time.Time       // when discovery last failed
	discoveryErr error
}

// OIDCOptions defines the accepted tokens and how their claims map to roles.
type OIDCOptions struct {
	Issuer      string
	Audience    string
	CA          string   // PEM file with the issuer's CAs; empty for the system's
	TenantClaim string   // holds the tenant; optional
	GroupsClaim string   // holds a list, or a space-separated string
	NameClaim   string   // holds a display name; optional
	Scopes      []string // requested at sign-in; empty for the defaults
	Groups      Groups
	Now         func() time.Time // default time.Now
}

const (
	issuerTimeout       = 10 * time.Second // for each request to the issuer
	issuerRetryInterval = 5 * time.Second  // minimum interval between discovery attempts, and between key fetches
	keyTTL              = time.Hour        // age at which cached keys are refreshed
)

// algorithms are the accepted signature algorithms. "none" and symmetric ones are excluded on purpose.
var algorithms = []string{oidc.RS256, oidc.RS384, oidc.RS512, oidc.PS256, oidc.PS384, oidc.PS512, oidc.ES256, oidc.ES384, oidc.ES512,
	oidc.EdDSA}

// NewOIDC returns a verifier. It does not contact the issuer.
func NewOIDC(o OIDCOptions) (*OIDC, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	client := &http.Client{Timeout: issuerTimeout}
	if o.CA != "" {
		pool, err := certPool(o.CA)
		if err != nil {
			return nil, fmt.Errorf("auth.oidc.ca: %w", err)
		}
		client.Transport = &http.Transport{
			Proxy:           http.ProxyFromEnvironment,
			TLSClientConfig: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12},
		}
	}
	return &OIDC{opts: o, client: client}, nil
}

// certPool reads a file of certificates.
func certPool(file string) (*x509.CertPool, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("%s contains no certificate: expected PEM", file)
	}
	return pool, nil
}

// discover returns the token verifier, after running discovery if necessary.
func (o *OIDC) discover(ctx context.Context) (*oidc.IDTokenVerifier, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.verifier != nil {
		return o.verifier, nil
	}
	if !o.failedAt.IsZero() && o.opts.Now().Sub(o.failedAt) < issuerRetryInterval {
		return nil, o.discoveryErr
	}
	// The result is shared, so one caller's cancellation must not abort the request. InsecureIssuerURLContext turns
	// off go-oidc's exact comparison of the issuer. It is compared below instead, ignoring a trailing slash.
	p, err := oidc.NewProvider(oidc.InsecureIssuerURLContext(oidc.ClientContext(context.WithoutCancel(ctx), o.client), o.opts.Issuer),
		o.opts.Issuer)
	var discovery struct {
		Issuer string `json:"issuer"`
		Keys   string `json:"jwks_uri"`
		Revoke string `json:"revocation_endpoint"`
	}
	if err == nil {
		err = p.Claims(&discovery)
	}
	if err != nil {
		o.failedAt = o.opts.Now()
		o.discoveryErr = o.unreachableError(err)
		return nil, o.discoveryErr
	}
	if strings.TrimRight(discovery.Issuer, "/") != strings.TrimRight(o.opts.Issuer, "/") {
		o.failedAt = o.opts.Now()
		o.discoveryErr = &unavailableError{fmt.Errorf("the OIDC issuer at %s calls itself %q: an admin must set auth.oidc.issuer to that",
			o.opts.Issuer, discovery.Issuer)}
		return nil, o.discoveryErr
	}
	o.endpoint = p.Endpoint()
	o.revokeURL = discovery.Revoke
	keys := &keySet{url: discovery.Keys, client: o.client, now: o.opts.Now}
	o.verifier = oidc.NewVerifier(discovery.Issuer, keys, &oidc.Config{
		SkipClientIDCheck:    true, // Verify checks the audience itself.
		SupportedSigningAlgs: algorithms,
		Now:                  o.opts.Now,
	})
	return o.verifier, nil
}

func (o *OIDC) unreachableError(err error) error {
	return &unavailableError{fmt.Errorf("cannot reach the OIDC issuer %s to verify your token: try again, or use a gpupool token (%w)",
		o.opts.Issuer, err)}
}

// Verify validates a token and returns its identity.
func (o *OIDC) Verify(ctx context.Context, token string) (Identity, error) {
	v, err := o.discover(ctx)
	if err != nil {
		return Identity{}, err
	}
	var fetchErr error
	t, err := v.Verify(context.WithValue(ctx, fetchErrKey{}, &fetchErr), token)
	switch {
	case fetchErr != nil:
		return Identity{}, o.unreachableError(fetchErr)
	case err != nil:
		return Identity{}, fmt.Errorf("the OIDC token is not accepted: %s", strings.TrimPrefix(err.Error(), "oidc: "))
	}
	var c claims
	if err := t.Claims(&c); err != nil {
		return Identity{}, fmt.Errorf("the claims of the OIDC token cannot be read: %w", err)
	}
	if err := c.checkAudience(t.Audience, o.opts.Audience); err != nil {
		return Identity{}, fmt.Errorf("the OIDC token is not accepted: %w", err)
	}
	if t.Subject == "" {
		return Identity{}, errors.New("the OIDC token has no subject: expected the claim sub")
	}
	id := Identity{Kind: KindOIDC, ID: t.Subject, Name: cmp.Or(c.text(o.opts.NameClaim), c.text("preferred_username")), Expires: t.Expiry}
	if err := c.assignRole(&id, o.opts); err != nil {
		return Identity{}, fmt.Errorf("the OIDC token of %s is valid but grants no permissions: %w", t.Subject, err)
	}
	return id, nil
}

// fetchErrKey is the context key through which keySet reports a failed fetch to Verify. go-oidc flattens errors to
// text.
type fetchErrKey struct{}

// keySet caches the issuer's signing keys. It refreshes them when they are stale or fail to verify a token, with a
// rate limit so that forged tokens cannot flood the issuer. Stale keys stay in use while the issuer is down.
type keySet struct {
	url    string
	client *http.Client
	now    func() time.Time

	fetchMu     sync.Mutex // held during a fetch; callers whose key is cached do not wait for it
	lastAttempt time.Time  // end of the last attempt; guarded by fetchMu

	mu        sync.Mutex
	keys      *oidc.StaticKeySet // nil before the first fetch
	fetchedAt time.Time
}

// cached returns the cached keys and when they were fetched.
func (k *keySet) cached() (*oidc.StaticKeySet, time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return cmp.Or(k.keys, &oidc.StaticKeySet{}), k.fetchedAt
}

// VerifySignature implements oidc.KeySet.
func (k *keySet) VerifySignature(ctx context.Context, jwt string) ([]byte, error) {
	keys, fetchedAt := k.cached()
	payload, err := keys.VerifySignature(ctx, jwt)
	switch {
	case err != nil: // The issuer may have rotated its keys, so wait for a refresh.
		k.fetchMu.Lock()
	case k.now().Sub(fetchedAt) < keyTTL:
		return payload, nil
	case !k.fetchMu.TryLock(): // The keys are stale, but another caller is refreshing them.
		return payload, nil
	}
	// fetchMu is now held, through either Lock or TryLock.
	fetchErr := k.refresh(ctx, keys)
	k.fetchMu.Unlock()
	if fetchErr == nil {
		keys, _ = k.cached()
		return keys.VerifySignature(ctx, jwt)
	}
	// The refresh failed, so the result from the cached keys stands. If they rejected the token, tell Verify why.
	if errOut, ok := ctx.Value(fetchErrKey{}).(*error); ok && err != nil {
		*errOut = fetchErr
	}
	return payload, err
}

// refresh fetches the keys, unless the cache has changed since the caller saw it. The caller holds fetchMu.
func (k *keySet) refresh(ctx context.Context, seen *oidc.StaticKeySet) error {
	now := k.now()
	if keys, fetchedAt := k.cached(); !fetchedAt.IsZero() && keys != seen {
		return nil // Another caller has just refreshed them.
	}
	if !k.lastAttempt.IsZero() && now.Sub(k.lastAttempt) < issuerRetryInterval {
		return errors.New("its keys were fetched a moment ago")
	}
	keys, err := k.fetch(context.WithoutCancel(ctx)) // The result is shared with other callers.
	k.lastAttempt = k.now()
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.keys = keys
	k.fetchedAt = now
	return nil
}

// fetch downloads the key set, and skips keys of unsupported types.
func (k *keySet) fetch(ctx context.Context) (*oidc.StaticKeySet, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := k.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s responded with %s", k.url, resp.Status)
	}
	var jwks struct{ Keys []json.RawMessage }
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&jwks); err != nil {
		return nil, fmt.Errorf("the keys of %s cannot be read: %w", k.url, err)
	}
	keys := &oidc.StaticKeySet{}
	for _, raw := range jwks.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(raw) != nil {
			continue
		}
		switch key.Key.(type) {
		case *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey:
			keys.PublicKeys = append(keys.PublicKeys, key.Key)
		}
	}
	return keys, nil
}
