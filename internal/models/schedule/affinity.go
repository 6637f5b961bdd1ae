package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// conversation is a history that an engine has cached, and that its client may return to.
type conversation struct {
	engine  *engine
	tokens  int // of KV cache
	last    work.Time
	returns bool // it has done so before
}

const (
	maxConversations = 16 << 10 // far more than a model's prefix caches hold
	returnsWithin    = 2 * time.Minute
)

// recordTurn notes that a request's conversation is now cached on its engine.
func (m *model) recordTurn(r *request, now work.Time) {
	before := m.conversations[r.Affinity]
	if r.Affinity == 0 || before == nil && len(m.conversations) >= maxConversations {
		return
	}
	c := &conversation{r.engine, r.cacheTokens(), now, before != nil}
	m.conversations[r.Affinity] = c
	if c.returns {
		before.engine.histories = max(before.engine.histories-before.tokens, 0)
		c.engine.histories += c.tokens
	}
}

// countHistories forgets old conversations, and sums those that are likely to return for each engine and in all.
func (m *model) countHistories(now work.Time) (sum int) {
	for _, e := range m.engines {
		e.histories = 0
	}
	for key, c := range m.conversations { // order: sums
		if age := now.Sub(c.last); age > halfLife {
			delete(m.conversations, key)
		} else if c.returns && age < returnsWithin {
			c.engine.histories += c.tokens
			sum += c.tokens
		}
	}
	return sum
}

// chooseReplica returns the open engine that a request should go to, or nil if it has to wait. A conversation stays
// where it is cached, unless that replica is filling up and another has clearly less load.
func (m *model) chooseReplica(r *request, open []*engine) *engine {
	if i := slices.IndexFunc(m.engines, r.boundTo); i >= 0 {
		if slices.Contains(open, m.engines[i]) {
			return m.engines[i]
		}
		return nil
	}
	fill := func(e *engine, more int) float64 {
		return float64(max(e.histories-e.kvTokens()/2, 0)+e.heldTokens()+more) / float64(e.kvTokens())
	}
	best := slices.MinFunc(open, func(a, b *engine) int {
		return cmp.Or(cmp.Compare(fill(a, 0), fill(b, 0)), len(a.requests)-len(b.requests))
	})
	if c := m.conversations[r.Affinity]; c != nil && slices.Contains(open, c.engine) && fill(c.engine, 0) < 0.3+fill(best, c.tokens) {
		return c.engine
	}
	return best
}

// boundTo reports whether only this engine can serve the request, because it holds the request's state.
func (r *request) boundTo(e *engine) bool {
	return r.Worker == e.worker.ID && cmp.Or(r.Engine, e.name) == e.name && e.ready && e.usable() && (e.want == Awake || !e.blockedByPinned())
}

// hasBoundRequests reports whether queued requests need this replica rather than any of the model's.
func (e *engine) hasBoundRequests() bool {
	return len(e.model.engines) > 1 && slices.ContainsFunc(e.model.queue, func(r *request) bool { return r.boundTo(e) })
}
