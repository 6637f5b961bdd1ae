package serving

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// addScope implements openai.Gateway.AddScope. The record reaches the journal before the prompt reaches an engine, so the
// next server knows whose prompts the engines that it adopts may hold.
func (s *Serving) addScope(ctx context.Context, model string, c openai.Caller) error {
	resolved := s.resolver.propose(nil, s.store.all()).models[model]
	if resolved == nil {
		return nil
	}
	m := resolved.Rules
	m.TracksScopes = true // The gateway has seen that, although its files may be unreadable by now.
	return s.amendScopes(ctx, model, func(record cachescope.Record) cachescope.Record {
		switch {
		case record.Epoch > 0:
		case m.MarksChats && !record.ByTenant:
			record = byTenant(record, s.pastCallers(model, c), c, m.SharesDiskCache)
		case record.IsEmpty():
			record.Several = slices.ContainsFunc(s.pastCallers(model, c), func(past openai.Caller) bool { return past.CacheScope() != c.CacheScope() })
		}
		return m.Recorded(record, c.Call)
	})
}

// addTemplate implements openai.Gateway.AddTemplate.
func (s *Serving) addTemplate(ctx context.Context, model, launchID, template string) error {
	return s.amendScopes(ctx, model, func(record cachescope.Record) cachescope.Record {
		if template != "" && record.KnowsTemplate(launchID) { // A failure of the marks must stand.
			return record
		}
		return record.WithTemplate(launchID, template)
	})
}

func (s *Serving) amendScopes(ctx context.Context, model string, edit func(cachescope.Record) cachescope.Record) error {
	// A client that leaves must not abandon a commit, which the endpoint would then not hear of.
	err := s.store.tryAmend(context.WithoutCancel(ctx), model, func(def *catalog.Model) bool {
		before := def.Scopes
		def.Scopes = edit(before)
		return def.Scopes != before
	})
	if err != nil {
		s.Log.Warn("cannot store who calls a model", "model", model, "err", err)
		return work.Unavailablef("the server cannot store who calls model %s: retry in a moment", model)
	}
	s.syncEndpoint()
	return nil
}

// isAdminKey reports whether a Caller.Key is that of the admin token, of root or of the server's own user.
func isAdminKey(key string) bool {
	return key == "admin" || key == auth.OwnerOf(0) || key == auth.OwnerOf(uint32(os.Geteuid()))
}

// byTenant converts a record of data format 14, or an empty one, at the first call since. past has the earlier callers.
func byTenant(old cachescope.Record, past []openai.Caller, c openai.Caller, sharesDiskCache bool) cachescope.Record {
	if old.First != "" && !old.Several {
		past = []openai.Caller{parseScope(old.First)}
	}
	var tenants []string
	for _, p := range past {
		p.AllModels = isAdminKey(p.Key) || c.AllModels && p.Key == c.Key
		if !slices.Contains(tenants, p.TenantScope()) {
			tenants = append(tenants, p.TenantScope())
		}
	}
	s := cachescope.Record{ByTenant: true, Templates: old.Templates}
	isOfOneTenant := len(tenants) <= 1 || len(tenants) == 2 && slices.Contains(tenants, cachescope.Operators)
	switch {
	case !old.Several && len(tenants) <= 1: // Its bare engine stays.
		for _, only := range tenants {
			s.First = only
		}
	case isOfOneTenant && !sharesDiskCache:
		s = s.Cleared()
	default:
		s.Several = true
	}
	return s
}

// parseScope is the inverse of Caller.CacheScope.
func parseScope(scope string) (c openai.Caller) {
	_, _ = fmt.Sscanf(scope, "%q %d %q", &c.Tenant, &c.TenantCreated, &c.Key) // cachescope.Operators has no tenant.
	return c
}

// pastCallers returns those whose prompts a model or its adapters have read. The usage totals know of calls for which no
// scope was stored: those before an upgrade, and embeddings that no cache serves.
func (s *Serving) pastCallers(model string, c openai.Caller) (all []openai.Caller) {
	for _, def := range s.store.all() {
		if def.Name != model && def.Base != model {
			continue
		}
		for _, row := range s.Usage().Senders(def.Name) {
			past := openai.Caller{Tenant: row.Tenant, Key: row.Key, TenantCreated: c.TenantCreated} // A removed tenant's rows were renamed.
			if past.Tenant != c.Tenant {
				past.TenantCreated = s.Loop.Auth().Tenants[past.Tenant].Created
			}
			all = append(all, past)
		}
	}
	return all
}

// narrowedScopes returns the record with which a model is stored. It is cleared if callers may have lost their access, so
// that those who remain do not pay for them. A directory that all launches share would still have their prompts.
func narrowedScopes(old, def *catalog.Model) cachescope.Record {
	s := def.Scopes
	isRemoved := func(tenant string) bool { return !def.IsFor(tenant) }
	narrows := old != nil && !def.IsOpen() && (old.IsOpen() || slices.ContainsFunc(old.Tenants, isRemoved))
	if !narrows || engine.SharesDiskCache(def.WithCommand().Command, def.Env) {
		return s
	}
	if first := parseScope(s.First).Tenant; !s.Several && (first == "" || !isRemoved(first)) {
		return s
	}
	return s.Cleared()
}
