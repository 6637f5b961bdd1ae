package openai

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// listing is an engine's response to GET /v1/models.
type listing struct {
	names         []string // its base model comes first
	contextLength int      // tokens; 0 means unknown
	dialect       engine.Dialect
	model         *resolve.Model
	remote        *remote.Facts // nil unless the model is remote
}

// listings caches the listing of each engine, and keeps the latest one of each model.
type listings struct {
	mu       sync.Mutex
	byEngine map[string]*listing
	byModel  map[string]*listing
}

// maxListings bounds the cache, since entries are not removed when an engine exits.
const maxListings = 4096

func (l *listings) get(ctx context.Context, e endpoint.Engine, m *resolve.Model) *listing {
	l.mu.Lock()
	list := l.byEngine[e.Instance]
	l.mu.Unlock()
	if list != nil {
		return list
	}
	list, cacheable := fetchListing(ctx, e)
	if !cacheable {
		return list
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byEngine == nil || len(l.byEngine) >= maxListings {
		l.byEngine, l.byModel = map[string]*listing{}, map[string]*listing{}
	}
	list.model = m
	l.byEngine[e.Instance] = list
	l.byModel[m.Name] = list
	return list
}

// fetchListing queries an engine's listing. cacheable is false after a transient failure.
func fetchListing(ctx context.Context, e endpoint.Engine) (list *listing, cacheable bool) {
	list = &listing{dialect: engine.DialectOf(e.Kind, "")}
	resp, err := roundTrip(ctx, e, http.MethodGet, "/v1/models", http.Header{}, payloadOf(nil))
	if err != nil {
		return list, false
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil || resp.StatusCode == http.StatusServiceUnavailable {
		return list, false
	}
	for _, m := range engine.ParseListing(body) {
		list.names = append(list.names, m.ID)
		list.contextLength = cmp.Or(list.contextLength, m.ContextTokens())
		list.dialect = cmp.Or(list.dialect, engine.DialectOf("", m.OwnedBy))
	}
	return list, true
}

// ContextLength returns the context length in tokens that a model's engine reported, or 0 if none has
// served a request with the model's present command.
func (g *Gateway) ContextLength(name string) int {
	m := g.baseOf(name)
	if m == nil {
		return 0
	}
	if r := g.Endpoint.Catalogue().Remote(m.Name); r != nil {
		return r.Known().Listed.ContextTokens()
	}
	g.listings.mu.Lock()
	defer g.listings.mu.Unlock()
	list := g.listings.byModel[m.Name]
	if list == nil || !slices.Equal(list.model.Launching.Command, m.Launching.Command) || !slices.Equal(list.model.Launching.Env, m.Launching.Env) {
		return 0
	}
	return list.contextLength
}
