package auth

import (
	"crypto/ed25519"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
)

type tripper func(*http.Request) (*http.Response, error)

func (f tripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// While the issuer hangs, cached keys stay valid and at most one caller waits.
func TestIssuerHangs(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: private}, nil)
	must(t, err)
	signed, err := signer.Sign([]byte("{}"))
	must(t, err)
	jwt, err := signed.CompactSerialize()
	must(t, err)
	published, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: public}}})
	must(t, err)
	synctest.Test(t, func(t *testing.T) {
		fetches := 0
		k := &keySet{url: "http://issuer", now: time.Now, client: &http.Client{Timeout: issuerTimeout, Transport: tripper(func(r *http.Request) (*http.Response, error) {
			fetches++
			if fetches > 1 {
				<-r.Context().Done()
				return nil, r.Context().Err()
			}
			return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(published)))}, nil
		})}}
		verify := func() (took time.Duration) {
			began := time.Now()
			if _, err := k.VerifySignature(t.Context(), jwt); err != nil {
				t.Errorf("a good signature is refused: %s", err)
			}
			return time.Since(began)
		}
		verify()
		time.Sleep(2 * keyTTL)
		first := make(chan time.Duration)
		go func() { first <- verify() }()
		synctest.Wait()
		if took := verify(); took > 0 {
			t.Errorf("a concurrent verification blocked for %s", took)
		}
		if took := <-first; took != issuerTimeout {
			t.Errorf("the first verification took %s, want the issuer timeout", took)
		}
		if took := verify(); took > 0 || fetches != 2 {
			t.Errorf("the next verification blocked for %s, with %d key fetches", took, fetches)
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
