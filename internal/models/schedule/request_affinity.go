package schedule

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// conversation is a chat history in an engine's prefix cache, which a follow-up request could reuse.
type conversation struct {
	engine    *engine
	tokens    int // of KV cache
	lastUsed  work.Time
	multiTurn bool // it has had a follow-up request, so another is likely
}

// recordConversationTurn notes that a request's conversation is now cached on its engine.
//
// r.AffinityKey is a hash that all turns of a conversation share, or 0 if the request has none.
func (m *model) recordConversationTurn(r *request, now work.Time) {
	previous := m.conversations[r.AffinityKey]
	if r.AffinityKey == 0 || previous == nil && len(m.conversations) >= maxConversations {
		return
	}
	c := &conversation{r.engine, r.cacheTokens(), now, previous != nil}
	m.conversations[r.AffinityKey] = c
	if c.multiTurn { // This turn's tokens replace the previous turn's, which may be on another engine.
		previous.engine.historyTokens = max(previous.engine.historyTokens-previous.tokens, 0)
		c.engine.historyTokens += c.tokens
		previous.tokens = 0
		m.followUps = append(m.followUps, c)
	}
}

// refreshHistoryTokens forgets old conversations, recomputes each engine's historyTokens from those that are likely to
// continue, and returns the total.
func (m *model) refreshHistoryTokens(now work.Time) (sum int) {
	for _, e := range m.engines {
		e.historyTokens = 0
	}
	for len(m.followUps) > 0 && now.Sub(m.followUps[0].lastUsed) >= followUpWindow {
		m.followUps[0], m.followUps = nil, m.followUps[1:]
	}
	for _, c := range m.followUps {
		c.engine.historyTokens += c.tokens
		sum += c.tokens
	}
	if now >= m.conversationsPrunedAt.Add(followUpWindow) { // A busy model has thousands, too many for each round.
		m.conversationsPrunedAt = now
		maps.DeleteFunc(m.conversations, func(_ uint64, c *conversation) bool { return now.Sub(c.lastUsed) > load.HalfLife })
	}
	return sum
}

// chooseReplica returns the available engine that a request should go to, or nil if it has to wait. A conversation
// stays where it is cached, unless another replica's KV cache is clearly less full.
func (m *model) chooseReplica(r *request, available []*engine) *engine {
	if r.NeedsCurrent {
		if available = slices.DeleteFunc(slices.Clone(available), (*engine).outdated); len(available) == 0 {
			return nil
		}
	}
	// A request whose state is stored on one replica waits for that replica.
	if i := slices.IndexFunc(m.engines, r.boundTo); i >= 0 {
		if slices.Contains(available, m.engines[i]) {
			return m.engines[i]
		}
		return nil
	}
	if slices.ContainsFunc(available, (*engine).suspect) && m.hasEngine((*engine).servesWell) {
		if available = slices.DeleteFunc(slices.Clone(available), (*engine).suspect); len(available) == 0 {
			return nil
		}
	}
	// cacheUse is the share of the KV cache that running requests and extraTokens take. Cached conversations count only
	// as far as they exceed half of the cache.
	cacheUse := func(e *engine, extraTokens int) float64 {
		return float64(max(e.historyTokens-e.kvTokens()/2, 0)+e.usedKVTokens()+extraTokens) / float64(e.kvTokens())
	}
	best := slices.MinFunc(available, func(a, b *engine) int {
		return cmp.Or(cmp.Compare(cacheUse(a, 0), cacheUse(b, 0)), len(a.requests)-len(b.requests))
	})
	// Move the conversation only if the best replica, with the conversation added, is affinityMargin less full.
	c := m.conversations[r.AffinityKey]
	if c != nil && slices.Contains(available, c.engine) && cacheUse(c.engine, 0) < affinityMargin+cacheUse(best, c.tokens) {
		return c.engine
	}
	return best
}

// boundTo reports whether only this engine can serve the request, because it holds the request's state.
func (r *request) boundTo(e *engine) bool {
	// An empty r.Engine matches any engine of the worker.
	namesEngine := r.Worker == e.worker.ID && cmp.Or(r.Engine, e.name) == e.name
	// The binding lapses if the engine is leaving, or if pinned (always awake) models leave it no memory to wake.
	return namesEngine && e.Started() && e.usable() && (e.Desired() == phase.Awake || !e.blockedByPinned())
}

// hasBoundRequests reports whether queued requests need this replica rather than any of the model's.
func (e *engine) hasBoundRequests() bool {
	return len(e.model.engines) > 1 && slices.ContainsFunc(e.model.queue, func(r *request) bool { return r.boundTo(e) })
}
