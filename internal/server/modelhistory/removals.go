package modelhistory

import (
	"maps"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// maxRemovals bounds the removals that are older than any span.
const maxRemovals = 1000

// removal tells a removed model's past from that of a later one of its name. The zero value covers nothing.
type removal struct {
	at      time.Time
	tenants []string // that could use it; empty for all
}

func (r removal) covers(t time.Time) bool { return !r.at.IsZero() && !t.After(r.at) }

func (r removal) allowed(tenant string) bool {
	return apitype.ModelSpec{Tenants: r.tenants}.IsFor(tenant)
}

// NoteRemoval records that a model is gone, and who could use it. It drops its lengths, which say nothing about a new one.
func (h *History) NoteRemoval(model string, tenants []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.ledger.Lengths, model)
	h.ledger.changed = true
	if len(h.removals) >= maxRemovals {
		maps.DeleteFunc(h.removals, func(_ string, r removal) bool { return time.Since(r.at) > spanRetention })
	}
	h.removals[model] = removal{time.Now(), tenants}
}

// WasRemoved reports whether a model of this name, which a tenant could use, was removed. The tenant "" could use all.
func (h *History) WasRemoved(model, tenant string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	r, found := h.removals[model]
	return found && (tenant == "" || r.allowed(tenant))
}
