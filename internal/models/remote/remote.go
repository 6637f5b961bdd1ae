// Package remote is the client of a model that runs elsewhere: at a provider, or on another site's GPUs. It alone has the
// remote's key, and decides which headers go out and come back. It sends no request twice, since each may be billed.
package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/gpupool/gpupool/client/apitype"
)

// Remote is one address, key and name. It is safe for concurrent use.
type Remote struct {
	spec        apitype.ModelSpec // only what Serves compares
	base        *url.URL
	readSecrets func(names []string) ([]string, error)
	transport   *http.Transport

	key     atomic.Pointer[cachedKey]
	facts   atomic.Pointer[Facts]
	listing singleflight.Group
	health  health
}

// New returns the client for a spec that has passed CheckForm. It contacts nobody. readSecrets returns VARIABLE=VALUE for each
// name. log may be nil.
func New(spec apitype.ModelSpec, readSecrets func(names []string) ([]string, error), log *slog.Logger) *Remote {
	base, _ := spec.BaseURL()
	log = cmp.Or(log, slog.New(slog.DiscardHandler)).With("model", spec.Name)
	return &Remote{spec: spec, base: base, readSecrets: readSecrets, transport: newTransport(base), health: health{log: log}}
}

// Serves reports whether a changed definition can keep this client, with its connections and measurements.
func (r *Remote) Serves(spec apitype.ModelSpec) bool {
	return spec.URL == r.spec.URL && spec.UpstreamName == r.spec.UpstreamName && cmp.Or(spec.Secrets...) == cmp.Or(r.spec.Secrets...)
}

// Error is a failure that is neither the caller's mistake nor a refusal to pass on to it.
type Error struct {
	Summary     string // for any caller: it names no address, and does not quote the remote
	Detail      string // for operators
	MayBeBilled bool   // the remote may have worked on the request
}

func (e *Error) Error() string { return strings.TrimSuffix(e.Summary+": "+e.Detail, ": ") }

// keyLifetime is how soon a secret's new value is used.
const keyLifetime = time.Second

type cachedKey struct {
	value  string
	readAt time.Time
}

// readKey returns "" for a remote that needs no key.
func (r *Remote) readKey() (string, error) {
	if len(r.spec.Secrets) == 0 {
		return "", nil
	}
	if k := r.key.Load(); k != nil && time.Since(k.readAt) < keyLifetime {
		return k.value, nil
	}
	env, err := r.readSecrets(r.spec.Secrets)
	_, key, _ := strings.Cut(cmp.Or(env...), "=")
	key = strings.TrimSpace(strings.TrimPrefix(key, "\ufeff"))
	if err == nil && (key == "" || strings.ContainsFunc(key, func(c rune) bool { return c < ' ' || c > '~' })) {
		err = fmt.Errorf("expected the secret %s to hold one line of ASCII: set it to the key alone", r.spec.Secrets[0])
	}
	if err != nil {
		return "", &Error{Summary: keyUnreadable, Detail: err.Error()}
	}
	r.key.Store(&cachedKey{key, time.Now()})
	return key, nil
}

// newRequest returns a request to a path below the base URL or, with isAtRoot, beside it.
func (r *Remote) newRequest(ctx context.Context, method, path string, isAtRoot bool, key string) (*http.Request, error) {
	base := r.base.String()
	if isAtRoot {
		base = strings.TrimSuffix(base, "/v1")
	}
	req, err := http.NewRequestWithContext(ctx, method, base+path, nil) //nolint:gosec // An operator gives the base, and route allows the path.
	if err != nil {
		return nil, err
	}
	req.Header.Set("User-Agent", "gpupool")
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/json")
	}
	// Anthropic's API takes its key in a header of its own, and requires a version.
	isAnthropics := strings.HasPrefix(path, "/messages") || strings.HasPrefix(path, "/models")
	if isAnthropics {
		req.Header.Set("Anthropic-Version", "2023-06-01")
	}
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
		if isAnthropics {
			req.Header.Set("X-Api-Key", key)
		}
	}
	return req, nil
}

// unreachable describes a request that got no response.
func (r *Remote) unreachable(err error, wasSent bool) *Error {
	e := &Error{Summary: "the remote cannot be reached", Detail: r.base.Host + ": " + err.Error(), MayBeBilled: wasSent}
	if wasSent {
		e.Summary = "the remote did not answer"
	}
	if errors.Is(err, errPublicHTTP) {
		e.Detail = errPublicHTTP.Error() + ", and " + r.base.Hostname() + " or its proxy has another: use https"
	}
	return e
}
