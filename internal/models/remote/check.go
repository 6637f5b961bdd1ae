package remote

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// Check tries the address, the key and the name, without a request that costs tokens. The name of a remote that has no list of
// models stays unchecked.
func (r *Remote) Check(ctx context.Context) (Facts, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	defer r.transport.CloseIdleConnections()
	f, err := r.readFacts(ctx)
	switch {
	case err != nil:
		return f, err
	case f.all == nil:
		return f, r.checkRoutes(ctx)
	case f.Listed.ID == "":
		return f, work.Invalidf("the remote has no model %q: give --upstream-name one that it lists (%s)", f.Name, describeNames(f.all)).In("upstream_name")
	}
	key, err := r.readKey()
	if err != nil {
		return f, err
	}
	if engine.DialectOf("", f.Listed.OwnedBy) == engine.DialectOf("llama.cpp", "") { // It may show its list to anyone, but not this.
		a, err := r.ask(ctx, http.MethodGet, "/props", true, key)
		if err == nil && a.status == http.StatusUnauthorized {
			err = a.failure()
		}
		return f, err
	}
	if key != "" {
		if a, err := r.ask(ctx, http.MethodGet, "/models", false, ""); err != nil || a.status != http.StatusOK {
			return f, err // The list needs a key, so it has shown that this one is right.
		}
	}
	a, err := r.ask(ctx, http.MethodPost, "/chat/completions", false, key)
	if err == nil && a.status == http.StatusUnauthorized {
		err = a.failure()
	}
	return f, err
}

// checkRoutes tells a remote without a list from a wrong URL. A route that exists rejects an empty request, in JSON.
func (r *Remote) checkRoutes(ctx context.Context) error {
	key, err := r.readKey()
	if err != nil {
		return err
	}
	var said []string
	for _, path := range []string{"/chat/completions", "/messages", "/embeddings", "/rerank"} {
		a, err := r.ask(ctx, http.MethodPost, path, false, key)
		switch {
		case err != nil:
			return err
		case refusal(a.status) != "" && a.status >= http.StatusMultipleChoices, a.status > http.StatusNotImplemented:
			return a.failure()
		case !a.lacksRoute() && json.Valid(a.body):
			return nil
		}
		said = append(said, a.said)
	}
	return fmt.Errorf("there is no model API at this URL: give the base URL, which usually ends in /v1 (%s)", said[0])
}

func describeNames(all []string) string {
	const most = 10
	switch {
	case len(all) == 0:
		return "it lists none for this key"
	case len(all) > most:
		return fmt.Sprintf("%.1000q and %d more", all[:most], len(all)-most)
	}
	return strings.Trim(fmt.Sprintf("%.1000q", all), "[]")
}

const (
	keyRefused    = "the remote refuses this server's key"
	keyUnreadable = "the remote's key cannot be read"
)

// IsAboutKey reports whether another key might cure the error.
func (e *Error) IsAboutKey() bool { return e.Summary == keyRefused || e.Summary == keyUnreadable }
