// Package sharedctx keeps the requests of one llama.cpp engine from overflowing the context that they share. The engine
// would then fail all of them (update_slots in tools/server/server-context.cpp).
//
// A request waits until its prompt and a likely answer fit beside the others. Reserving the longest possible answer would
// serialise all chats without max_tokens, so long answers can still collide. The youngest then makes way:
//
//   - A stream is ended just before the context is full.
//   - Any other request cannot be ended, because the engine does not notice its disconnect while others get tokens. Beside
//     a stream it therefore gets a limit that is safe, and its caller repeats it alone if it reaches that.
//
// Both rest on the engine's batching: in each step, every running answer grows by one token.
//
// Newer builds pause some requests instead, and recompute them later. Those make way by themselves, so they take no part.
//
// A request that is alone costs nothing. Otherwise its prompt may be counted, and the engine is polled.
package sharedctx

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
)

const (
	// The answer that a request is admitted for: as in the scheduler, because agents set max_tokens far above their need.
	likelyAnswer, maxLikelyAnswer = 512, 4096

	longestAnswer = 1 << 30 // of a request without a limit, in a context of unknown size

	// margin is what an answer may grow by between a poll and the end of a stream.
	margin = 32

	fastestToken             = 500 * time.Microsecond
	minInterval, maxInterval = 10 * time.Millisecond, time.Second
)

// Request describes what a request needs of the context.
type Request struct {
	PromptBound int                       // its prompt has at most so many tokens
	CountPrompt func(context.Context) int // asks the engine; nil if PromptBound will do
	MaxTokens   int                       // of each choice; 0 means no limit
	Choices     int                       // 0 if it generates nothing

	Streams   bool
	Pausable  bool   // the engine pauses it when the context is full
	Limitable bool   // its caller can impose Claim.Limit
	Alone     bool   // it has collided before
	End       func() // ends a stream that must make way
}

// Claim is a request's part of the context. It must be released.
type Claim struct {
	Request

	// Limit is the longest answer that is safe beside the running streams, or 0 if the request needs none.
	Limit int

	ledger   *Ledger
	counting sync.Once
	prompt   atomic.Int64
	tokens   atomic.Int64
	longest  int // MaxTokens, Limit or the whole context
}

// Progress records how many tokens a stream has had so far.
func (c *Claim) Progress(tokens int) { c.tokens.Store(int64(tokens)) }

// Ledger accounts for the context of one engine.
type Ledger struct {
	size  int
	slots func(context.Context) []engine.BusySlot

	turn     chan struct{} // is held by the request that is next, so that smaller ones do not starve it
	released chan struct{}

	mu       sync.Mutex
	running  []*Claim // oldest first
	unwatch  context.CancelFunc
	lastSeen map[int]seenTask // by the engine's ID
}

// seenTask is what polls have shown of one of the engine's tasks.
type seenTask struct {
	tokens     int
	generating bool // Until its count changes, that may be the count of the slot's previous task.
}

// New returns the ledger of a context with size tokens. slots returns nil if the engine does not show its slots.
func New(size int, slots func(context.Context) []engine.BusySlot) *Ledger {
	return &Ledger{size: size, slots: slots, turn: make(chan struct{}, 1), released: make(chan struct{}, 1), unwatch: func() {}}
}

// Acquire waits until a request may run.
func (l *Ledger) Acquire(ctx context.Context, r Request) (*Claim, error) {
	c := &Claim{Request: r, ledger: l, longest: min(cmp.Or(r.MaxTokens, longestAnswer), l.size)}
	c.prompt.Store(int64(r.PromptBound))
	if r.Pausable && !r.Alone {
		return c, nil
	}
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	for !l.admits(ctx, c) {
		select {
		case <-l.released:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	c.longest = cmp.Or(c.Limit, c.longest)
	l.change(func() { l.running = append(l.running, c) })
	return c, nil
}

// Release ends a claim. It may be called again.
func (c *Claim) Release() {
	if c.Pausable && !c.Alone {
		return
	}
	l := c.ledger
	l.change(func() { l.running = slices.DeleteFunc(l.running, func(other *Claim) bool { return other == c }) })
	select {
	case l.released <- struct{}{}:
	default:
	}
}

// change edits the running claims, and watches them if their youngest may have to be ended.
func (l *Ledger) change(edit func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	edit()
	l.unwatch()
	all := claims(slices.DeleteFunc(slices.Clone(l.running), func(c *Claim) bool { return c.Choices == 0 }))
	if len(all) > 1 && all[len(all)-1].Streams && all.worstCase() > l.size {
		var ctx context.Context
		ctx, l.unwatch = context.WithCancel(context.Background())
		go l.watch(ctx, all)
	}
}

// admits reports whether c fits beside the running requests, and sets its Limit.
func (l *Ledger) admits(ctx context.Context, c *Claim) bool {
	l.mu.Lock()
	others := claims(slices.Clone(l.running))
	l.mu.Unlock()
	all := append(slices.Clip(others), c)
	switch {
	case len(others) == 0:
		return true
	case c.Alone || others[0].Alone:
		return false
	case c.Choices == 0 || all.worstCase() <= l.size:
		return true
	}
	if all.count(ctx); all.worstCase() <= l.size {
		return true
	}

	needsLimit := !c.Streams && slices.ContainsFunc(others, func(x *Claim) bool { return x.Streams })
	generated := others.streamed()
	if needsLimit || slices.ContainsFunc(others, func(x *Claim) bool { return !x.Streams && x.Choices > 0 }) {
		l.poll(ctx) // A task counts from its second sighting on.
		polled, _ := l.poll(ctx)
		generated = max(generated, polled)
	}
	overflowsAfter := func(steps int) bool { return all.prompts()+generated+all.growth(steps)+margin*len(all) > l.size }
	switch {
	case overflowsAfter(min(cmp.Or(c.MaxTokens, likelyAnswer), maxLikelyAnswer)):
		return false
	case !needsLimit || !overflowsAfter(c.longest):
		return true
	case c.Limitable:
		c.Limit = sort.Search(c.longest, overflowsAfter) - 1
	}
	return c.Limitable
}

// watch ends the youngest of the claims when they are about to fill the context. ctx ends when they change.
func (l *Ledger) watch(ctx context.Context, all claims) {
	for patience := time.Now().Add(maxInterval); ctx.Err() == nil; {
		polled, busy := l.poll(ctx)
		if busy > len(all) && time.Now().Before(patience) { // The engine has yet to notice that a stream was ended.
			polled = 0
		}
		room := l.size - all.prompts() - max(polled, all.streamed()) - margin*len(all)
		if room <= 0 && ctx.Err() == nil {
			all[len(all)-1].End()
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(max(time.Duration(room/max(all.growth(1), 1))*fastestToken, minInterval), maxInterval)):
		}
	}
}

// poll returns the tokens that the engine's running tasks have generated, and the number of those tasks. The events of a
// stream can be fewer than its tokens, and other requests have none.
func (l *Ledger) poll(ctx context.Context) (generated, busy int) {
	slots := l.slots(ctx)
	if ctx.Err() != nil {
		return 0, 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[int]seenTask{}
	for _, s := range slots {
		last, known := l.lastSeen[s.Task]
		task := seenTask{s.Generated, last.generating || known && last.tokens != s.Generated}
		if seen[s.Task] = task; task.generating {
			generated += s.Generated
		}
	}
	l.lastSeen = seen
	return generated, len(slots)
}

type claims []*Claim

func (all claims) sum(of func(*Claim) int) (n int) {
	for _, c := range all {
		n += of(c)
	}
	return n
}

func (all claims) prompts() int { return all.sum(func(c *Claim) int { return int(c.prompt.Load()) }) }

func (all claims) streamed() int { return all.sum(func(c *Claim) int { return int(c.tokens.Load()) }) }

func (all claims) worstCase() int {
	return all.prompts() + all.sum(func(c *Claim) int { return c.Choices * c.longest })
}

// growth is the most that the answers grow by in some steps of the engine.
func (all claims) growth(steps int) int {
	return all.sum(func(c *Claim) int { return max(min(c.Choices*steps, c.Choices*c.longest-int(c.tokens.Load())), 0) })
}

// count replaces the bounds of the prompts by their lengths. A count serves later requests too, so it outlives ctx.
func (all claims) count(ctx context.Context) {
	for _, c := range all {
		if c.CountPrompt != nil {
			c.counting.Do(func() { c.prompt.Store(int64(c.CountPrompt(context.WithoutCancel(ctx)))) })
		}
	}
}
