package serving

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// hostKVRate is the rate, in bytes per second, at which a GPU on PCIe 5 loads a prefix from host memory. It is an
// assumption, about half the measured rate for weights.
const hostKVRate = 25e9

// kvCache models an engine's KV cache after vLLM's v1/core/kv_cache_manager.py. Running requests pin their blocks.
// Freed blocks remain as a prefix cache until the space is needed, and are also kept in host memory if the engine
// offloads. Sizes are in the unit of cost.Model.Tokens.
type kvCache struct {
	memory             cost.Model
	tokens, hostTokens int // the capacity on the GPU, and in host memory
	gpu, host          prefixCache
	sharedPrefixTokens int // tokens of the prefix that all requests have in common, once it is computed
}

// prefixCache holds the cached history of each conversation. Eviction trims the least recently used history from its
// end.
type prefixCache struct {
	bySession map[uint64]*prefix
	queue     []*prefix // least recently used first
	size      int
}

// prefix is one conversation's cached history. tokens is its length, and size is the cache space that it occupies. The
// size is smaller if part of it is the shared prefix, or if the model has sliding-window layers.
type prefix struct {
	session      uint64
	tokens, size int
}

// take removes a session's history, and returns its length.
func (p *prefixCache) take(session uint64) int {
	x := p.bySession[session]
	if x == nil {
		return 0
	}
	delete(p.bySession, session)
	p.size -= x.size
	// The entry stays in the queue, empty and without a session, until trim reaches it.
	x.session = 0
	x.size = 0
	return x.tokens
}

func (p *prefixCache) put(x prefix) {
	if p.bySession == nil {
		p.bySession = map[uint64]*prefix{}
	}
	p.take(x.session)
	p.bySession[x.session] = &x
	p.queue = append(p.queue, &x)
	p.size += x.size
}

// trim evicts histories, oldest first, until the cache occupies at most size.
func (p *prefixCache) trim(size int) {
	for ; len(p.queue) > 0 && p.size > size; p.queue = p.queue[1:] {
		x := p.queue[0]
		if left := x.size - (p.size - size); left > 0 { // Evicting only the end of this history is enough.
			x.tokens = x.tokens * left / x.size
			x.size = left
			p.size = size
			return
		}
		p.take(x.session)
	}
}

// session returns the request's key in the prefix cache. A request outside any conversation gets a unique key, so that
// it can reuse its own cached tokens after a pause.
func (req *request) session() uint64 { return cmp.Or(req.Session, ^uint64(req.id)) }

// size returns the cache space that the given number of a request's tokens occupy, excluding the shared prefix.
func (c *kvCache) size(req *request, tokens int) int {
	return c.memory.CacheTokens(max(tokens-req.Shared, 0))
}

// acquire gives a request the longest cached prefix of its context, and returns the time to load the part that is only
// in host memory.
func (c *kvCache) acquire(req *request, context int) time.Duration {
	// The last token of the context is always computed, because that step produces the next token.
	onGPU := min(max(c.gpu.take(req.session()), c.sharedPrefixTokens), context-1)
	req.cached = min(max(onGPU, c.host.take(req.session())), context-1)
	c.sharedPrefixTokens = req.Shared
	return work.Seconds(float64(c.memory.TokensMiB(c.memory.CacheTokens(req.cached-onGPU))<<20) / hostKVRate)
}

// release moves a request's blocks to the prefix cache.
func (c *kvCache) release(req *request) {
	if c == nil { // Some baselines do not model the KV cache.
		return
	}
	if req.prefilled {
		req.cached = req.Prompt + req.generated
	}
	x := prefix{req.session(), req.cached, c.size(req, req.cached)}
	c.gpu.put(x)
	c.host.put(x)
	c.host.trim(c.hostTokens)
	req.prefilled = false
}
