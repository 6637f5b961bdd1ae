package remote

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// Facts is what a remote says of its model.
type Facts struct {
	Name      string        // to send
	Listed    engine.Listed // zero if it lists no such model
	Isolation engine.Isolation

	all    []string // the names that it lists; nil if it has no list
	readAt time.Time
}

// PassesSaltsOn reports whether the remote takes a salt. It is taken to until it has answered, since two gpupools that name each
// other would each wait for the other to say so.
func (f Facts) PassesSaltsOn() bool { return f.Isolation.SaltsGeneration || f.readAt.IsZero() }

const (
	// factsLifetime is how soon it is noticed if another program takes the address, or stops keeping salts apart.
	factsLifetime = 30 * time.Second
	askTimeout    = 15 * time.Second
	maxListing    = 16 << 20
)

// Facts waits for the remote only until it has answered once. Later it returns what it knows, and renews that in the background.
func (r *Remote) Facts(ctx context.Context) (Facts, error) {
	if known := r.facts.Load(); known != nil {
		if time.Since(known.readAt) > factsLifetime {
			r.Refresh()
		}
		return *known, nil
	}
	select {
	case <-ctx.Done():
		return Facts{}, ctx.Err()
	case result := <-r.listing.DoChan("", r.renew):
		if result.Err != nil {
			return Facts{}, result.Err
		}
		return r.Known(), nil
	}
}

// Known returns the facts without asking for them. They are zero until the remote has answered.
func (r *Remote) Known() Facts { return *cmp.Or(r.facts.Load(), &Facts{}) }

// Refresh asks for the facts in the background.
func (r *Remote) Refresh() { r.listing.DoChan("", r.renew) }

func (r *Remote) renew() (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
	defer cancel()
	f, err := r.readFacts(ctx)
	if known := r.facts.Load(); err != nil && known == nil {
		r.health.failed(time.Now(), err.Error(), 0)
		return nil, err
	} else if err != nil { // Its requests will show whether more than its list has failed.
		f = *known
	}
	f.readAt = time.Now()
	r.facts.Store(&f)
	return nil, nil //nolint:nilnil // The result is in r.facts.
}

func (r *Remote) readFacts(ctx context.Context) (Facts, error) {
	f := Facts{Name: cmp.Or(r.spec.UpstreamName, r.spec.Name)}
	key, err := r.readKey()
	if err != nil {
		return f, err
	}
	a, err := r.ask(ctx, http.MethodGet, "/models", false, key)
	if err != nil || a.status == http.StatusForbidden { // A restricted key may be good for everything else.
		return f, err
	}
	if err := a.failure(); err != nil {
		return f, err
	}
	listed := engine.ParseListing(a.body)
	if listed == nil {
		return f, nil
	}
	f.all = []string{}
	for _, m := range listed {
		f.all = append(f.all, m.ID)
	}
	if i := slices.Index(f.all, f.Name); i >= 0 {
		f.Listed = listed[i]
	} else if len(listed) == 1 && r.spec.UpstreamName == "" {
		f.Listed, f.Name = listed[0], listed[0].ID
	} else if one, err := r.ask(ctx, http.MethodGet, "/models/"+url.PathEscape(f.Name), false, key); err != nil {
		return f, err
	} else if one.status == http.StatusOK { // A list may have pages, and lack aliases.
		_ = json.Unmarshal(one.body, &f.Listed) // Any other answer leaves it zero.
	}
	if kind, err := engine.Find(f.Listed.OwnedBy); err == nil && kind.Isolation.SaltsGeneration {
		f.Isolation = kind.Isolation
	} else if f.Listed.TakesSalt {
		f.Isolation = engine.Isolation{SaltsGeneration: true, SaltsPooling: true}
	}
	return f, nil
}

// answer is a whole response to a request of gpupool's own.
type answer struct {
	status int
	body   []byte
	said   string // see quote
}

// ask sends a request that costs no token. The body of a POST names neither a model nor a prompt.
func (r *Remote) ask(ctx context.Context, method, path string, isAtRoot bool, key string) (answer, error) {
	req, err := r.newRequest(ctx, method, path, isAtRoot, key)
	if err != nil {
		return answer{}, err
	}
	if method == http.MethodPost {
		req.ContentLength, req.Body = int64(len("{}")), io.NopCloser(strings.NewReader("{}"))
	}
	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return answer{}, r.unreachable(err, false)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(mask(resp.Body, key, resp.StatusCode != http.StatusOK), maxListing))
	if err != nil {
		return answer{}, r.unreachable(err, false)
	}
	return answer{resp.StatusCode, body, fmt.Sprint(method, " ", req.URL, " returned ", quote(resp, body[:min(len(body), maxSaid)]))}, nil
}

// failure returns an error unless the answer is a success, or says that the route is absent or the request malformed.
func (a answer) failure() error {
	switch {
	case a.status < http.StatusMultipleChoices, a.lacksRoute():
		return nil
	case a.status == http.StatusTooManyRequests, a.status >= http.StatusInternalServerError:
		return &Error{Summary: "the remote is failing or busy", Detail: a.said}
	case refusal(a.status) != "":
		return &Error{Summary: refusal(a.status), Detail: a.said}
	}
	return nil
}

func (a answer) lacksRoute() bool {
	return slices.Contains([]int{http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented}, a.status)
}
