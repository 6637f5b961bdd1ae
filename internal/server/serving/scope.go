package serving

import (
	"context"
	"errors"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// applyScopes turns off a cache that ignores a salt, once several scopes have called, unless the model shares it on purpose.
func (rm *resolvedModel) applyScopes() {
	noRAMCache := rm.kind.Isolation.NoRAMCache
	rm.Scopes = rm.stored.Scopes
	// Files that cannot be read just now may be an encoder's, which has no cache. No new engine could load them, so a
	// separation that began now would only keep callers from the running one.
	isUnreadable := rm.files.err != nil && !errors.Is(rm.files.err, modelfile.ErrNotLocal)
	mustPostpone := isUnreadable && rm.Scopes == endpoint.Scopes{}
	rm.CachesPooling = !mustPostpone && rm.kind.CachesPooling(rm.Command, rm.Env, rm.files.Info)
	rm.TracksScopes = noRAMCache != "" || rm.CachesPooling || rm.Previous != nil && rm.Previous.TracksScopes // Its engine may still answer.
	if !rm.TracksScopes || !rm.Scopes.Several {
		return
	}
	rm.SeparatesScopes = !rm.DecidesCacheSalt() && !rm.kind.SharesRAMCache(rm.Command, rm.Env)
	switch {
	case !rm.SeparatesScopes:
	case noRAMCache != "":
		rm.SeparateSlots(noRAMCache)
	case rm.CachesPooling:
		rm.DropPrefixCache(rm.kind.Isolation.NoPrefixCache)
	}
}

// addScope implements openai.Gateway.AddScope. The record reaches the journal before the prompt reaches an engine, so the
// next server knows whose prompts the engines that it adopts may hold.
func (s *Serving) addScope(ctx context.Context, model string, c openai.Caller) error {
	// A client that leaves must not abandon a commit, which the endpoint would then not hear of.
	err := s.store.tryAmend(context.WithoutCancel(ctx), model, func(def *catalog.Model) bool {
		switch {
		case def.Scopes.Includes(c.CacheScope()):
			return false
		case def.Scopes.First == "" && !s.hadOtherCallers(model, c):
			def.Scopes.First = c.CacheScope()
		default:
			def.Scopes.Several = true
		}
		return true
	})
	if err != nil {
		s.Log.Warn("cannot store who calls a model", "model", model, "err", err)
		return work.Unavailablef("the server cannot store who calls model %s: retry in a moment", model)
	}
	s.syncEndpoint()
	return nil
}

// hadOtherCallers reports whether a model or its adapters have read prompts from outside a caller's scope. The usage totals
// know of calls for which no scope was stored: those before an upgrade, and embeddings that no cache serves.
func (s *Serving) hadOtherCallers(model string, c openai.Caller) bool {
	for _, def := range s.store.all() {
		if def.Name != model && def.Base != model {
			continue
		}
		for _, past := range s.usage.callers(def.Name) {
			if past.TenantCreated = c.TenantCreated; past.CacheScope() != c.CacheScope() { // A removed tenant's rows were renamed.
				return true
			}
		}
	}
	return false
}
