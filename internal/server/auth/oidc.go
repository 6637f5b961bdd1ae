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

// OIDC checks tokens (JWTs) of one issuer. Nothing is asked of the issuer until the first
// token comes, so that a server starts without it.
type OIDC struct {
	o      OIDCOptions
	client *http.Client

	mu        sync.Mutex
	verifier  *oidc.IDTokenVerifier // nil: the issuer has not been asked yet
	revokeURL string
	endpoint  oauth2.Endpoint // set once, with verifier
	failed    time.Time       // when it did not answer
	why       error
}

// OIDCOptions say which tokens count, and what they mean.
type OIDCOptions struct {
	Issuer      string
	Audience    string
	CA          string   // file with certificates that sign the issuer's; "" = the system's
	TenantClaim string   // names the tenant; "" = none does
	GroupsClaim string   // a list, or words with spaces between
	NameClaim   string   // for people; "" = none
	Scopes      []string // that a sign-in asks for; empty = the usual ones
	Groups      Groups
	Now         func() time.Time // default time.Now
}

const (
	issuerWithin = 10 * time.Second // of an answer of the issuer
	issuerAgain  = 5 * time.Second  // before it is asked again after it has failed, or for keys that nobody may have
	keysFor      = time.Hour        // that keys are used without asking whether they still count
)

// algorithms that a signature may have: never none, nor one whose key would be shared.
var algorithms = []string{oidc.RS256, oidc.RS384, oidc.RS512, oidc.PS256, oidc.PS384, oidc.PS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.EdDSA}

// NewOIDC makes a checker.
func NewOIDC(o OIDCOptions) (*OIDC, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	client := &http.Client{Timeout: issuerWithin}
	if o.CA != "" {
		pool, err := certPool(o.CA)
		if err != nil {
			return nil, fmt.Errorf("auth.oidc.ca: %w", err)
		}
		client.Transport = &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}}
	}
	return &OIDC{o: o, client: client}, nil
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

// ready returns what checks tokens, and asks the issuer where it stands the first time.
func (o *OIDC) ready(ctx context.Context) (*oidc.IDTokenVerifier, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.verifier != nil {
		return o.verifier, nil
	}
	if !o.failed.IsZero() && o.o.Now().Sub(o.failed) < issuerAgain {
		return nil, o.why
	}
	// Whoever asks first may leave: the answer is for all.
	// The issuer is compared below, where a trailing slash does not matter.
	p, err := oidc.NewProvider(oidc.InsecureIssuerURLContext(oidc.ClientContext(context.WithoutCancel(ctx), o.client), o.o.Issuer), o.o.Issuer)
	var found struct {
		Issuer string `json:"issuer"`
		Keys   string `json:"jwks_uri"`
		Revoke string `json:"revocation_endpoint"`
	}
	if err == nil {
		err = p.Claims(&found)
	}
	if err != nil {
		o.failed, o.why = o.o.Now(), o.down(err) // it may have taken its time
		return nil, o.why
	}
	if strings.TrimRight(found.Issuer, "/") != strings.TrimRight(o.o.Issuer, "/") {
		o.failed, o.why = o.o.Now(), &unavailable{fmt.Errorf("the OIDC issuer at %s calls itself %q: an admin must set auth.oidc.issuer to that", o.o.Issuer, found.Issuer)}
		return nil, o.why
	}
	o.endpoint = p.Endpoint()
	o.revokeURL = found.Revoke
	keys := &keySet{url: found.Keys, client: o.client, now: o.o.Now}
	o.verifier = oidc.NewVerifier(found.Issuer, keys, &oidc.Config{SkipClientIDCheck: true, SupportedSigningAlgs: algorithms, Now: o.o.Now})
	return o.verifier, nil
}

func (o *OIDC) down(err error) error {
	return &unavailable{fmt.Errorf("cannot reach the OIDC issuer %s to verify your token: try again, or use a gpupool token (%w)", o.o.Issuer, err)}
}

// Verify finds out whose a token is.
func (o *OIDC) Verify(ctx context.Context, token string) (Identity, error) {
	v, err := o.ready(ctx)
	if err != nil {
		return Identity{}, err
	}
	var fetch error
	t, err := v.Verify(context.WithValue(ctx, fetchKey{}, &fetch), token)
	switch {
	case fetch != nil:
		return Identity{}, o.down(fetch)
	case err != nil:
		return Identity{}, fmt.Errorf("the OIDC token is not accepted: %s", strings.TrimPrefix(err.Error(), "oidc: "))
	}
	var c claims
	if err := t.Claims(&c); err != nil {
		return Identity{}, fmt.Errorf("the claims of the OIDC token cannot be read: %w", err)
	}
	if err := c.checkAudience(t.Audience, o.o.Audience); err != nil {
		return Identity{}, fmt.Errorf("the OIDC token is not accepted: %w", err)
	}
	if t.Subject == "" {
		return Identity{}, errors.New("the OIDC token has no subject: expected the claim sub")
	}
	id := Identity{Kind: KindOIDC, ID: t.Subject, Name: cmp.Or(c.text(o.o.NameClaim), c.text("preferred_username")), Expires: t.Expiry}
	if err := c.grant(&id, o.o); err != nil {
		return Identity{}, fmt.Errorf("the OIDC token of %s is valid but grants no permissions: %w", t.Subject, err)
	}
	return id, nil
}

// fetchKey is where keySet leaves, for one check, that the issuer did not answer: the
// library hands only words on.
type fetchKey struct{}

// keySet are the keys of an issuer. It is asked for them when they are an hour old, or lack the key of a token: every few
// seconds at most, as strangers must not make gpupool flood it. While it does not answer, those it named last count on.
type keySet struct {
	url    string
	client *http.Client
	now    func() time.Time

	asking sync.Mutex // held by whoever asks: those whose key is known do not wait
	asked  time.Time  // when it last answered, or did not

	mu    sync.Mutex
	keys  *oidc.StaticKeySet // nil: none yet
	since time.Time
}

// known returns the keys, and since when they are.
func (k *keySet) known() (*oidc.StaticKeySet, time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.keys == nil {
		return &oidc.StaticKeySet{}, time.Time{}
	}
	return k.keys, k.since
}

// VerifySignature implements oidc.KeySet.
func (k *keySet) VerifySignature(ctx context.Context, jwt string) ([]byte, error) {
	keys, since := k.known()
	payload, err := keys.VerifySignature(ctx, jwt)
	switch {
	case err != nil:
		k.asking.Lock()
	case k.now().Sub(since) < keysFor || !k.asking.TryLock():
		return payload, nil
	}
	fetch := k.renew(ctx, keys)
	k.asking.Unlock()
	if fetch == nil {
		keys, _ = k.known()
		return keys.VerifySignature(ctx, jwt)
	}
	if to, ok := ctx.Value(fetchKey{}).(*error); ok && err != nil {
		*to = fetch
	}
	return payload, err
}

// renew asks for the keys, unless others are there than those that were seen. Its caller holds
// k.asking.
func (k *keySet) renew(ctx context.Context, seen *oidc.StaticKeySet) error {
	now := k.now()
	if keys, since := k.known(); !since.IsZero() && keys != seen {
		return nil // by someone who asked while this one waited
	}
	if !k.asked.IsZero() && now.Sub(k.asked) < issuerAgain {
		return errors.New("its keys were fetched a moment ago")
	}
	keys, err := k.fetch(context.WithoutCancel(ctx)) // whoever asks may leave: the answer is for all
	k.asked = k.now()
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.keys, k.since = keys, now
	return nil
}

// fetch asks for the keys. Those of a kind that gpupool does not know are left out.
func (k *keySet) fetch(ctx context.Context) (*oidc.StaticKeySet, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url, nil)
	if err != nil {
		return nil, err
	}
	answer, err := k.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s responded with %s", k.url, answer.Status)
	}
	var said struct{ Keys []json.RawMessage }
	if err := json.NewDecoder(io.LimitReader(answer.Body, 1<<20)).Decode(&said); err != nil {
		return nil, fmt.Errorf("the keys of %s cannot be read: %w", k.url, err)
	}
	keys := &oidc.StaticKeySet{}
	for _, raw := range said.Keys {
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
