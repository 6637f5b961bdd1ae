package openai

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Limits apply to each tenant, across all of its tokens. 0 means no limit.
type Limits struct {
	AtOnce int     // requests in flight
	Tokens float64 // prompt and output tokens per minute
	Bytes  int     // JSON bodies of the requests in flight; uploads may take diskFactor times as much

	mu      sync.Mutex
	tenants map[string]*tenantLoad
	keys    map[string]keyLoad // of the keys that have limits of their own
}

const diskFactor = 8

type tenantLoad struct {
	requests     int
	memory, disk int // bytes
	tokens       *tokenBudget
}

// keyLoad is what a key has left of its limits.
type keyLoad struct {
	requests *rate.Limiter
	tokens   *tokenBudget
}

// tokenBudget is a limit of tokens per minute. Its balance is negative after a request that was larger than what was left.
type tokenBudget struct {
	balance  *rate.Limiter
	expected int // of the requests in flight
	refusal  string
}

// newBudget returns nil for no limit.
func newBudget(limit float64, refusal string, args ...any) *tokenBudget {
	if limit < 1 {
		return nil
	}
	return &tokenBudget{balance: perMinute(limit), refusal: fmt.Sprintf(refusal, args...)}
}

// perMinute returns a bucket that holds one minute's worth, or nil for no limit.
func perMinute(n float64) *rate.Limiter {
	if n < 1 {
		return nil
	}
	return rate.NewLimiter(rate.Limit(n/60), int(n))
}

// waitFor is the time until a bucket holds n.
func waitFor(bucket *rate.Limiter, n float64, now time.Time) time.Duration {
	return time.Duration((n - bucket.TokensAt(now)) / float64(bucket.Limit()) * float64(time.Second))
}

// admission is one request's part of its tenant's load.
type admission struct {
	limits       *Limits
	tenant       string
	load         *tenantLoad
	budgets      []*tokenBudget
	expected     int // tokens
	memory, disk int
}

// admit counts a request as in flight until it is released, or refuses it.
func (l *Limits) admit(c Caller, now time.Time) (*admission, error) {
	tenant := c.Tenant
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tenants == nil {
		l.tenants, l.keys = map[string]*tenantLoad{}, map[string]keyLoad{}
	}
	load := l.tenants[tenant]
	if load == nil {
		load = &tenantLoad{tokens: newBudget(l.Tokens, "tenant %s has exceeded its limit of %g tokens per minute (limits.model_tokens)", tenant, l.Tokens)}
		l.tenants[tenant] = load
	}
	if l.AtOnce > 0 && load.requests >= l.AtOnce {
		return nil, Refusal(work.CodeRate, fmt.Sprintf("tenant %s has %d requests in flight, which is its limit (limits.model_requests): retry when some have finished", tenant, load.requests), time.Second)
	}
	key, known := l.keys[c.Key]
	if !known && c.RequestsPerMinute+c.TokensPerMinute > 0 {
		key = keyLoad{perMinute(float64(c.RequestsPerMinute)), newBudget(float64(c.TokensPerMinute), "this key has exceeded its limit of %d tokens per minute", c.TokensPerMinute)}
		l.keys[c.Key] = key
	}
	a := &admission{limits: l, tenant: tenant, load: load}
	a.budgets = slices.DeleteFunc([]*tokenBudget{load.tokens, key.tokens}, func(b *tokenBudget) bool { return b == nil })
	if err := a.checkBudgets(now); err != nil {
		return nil, err
	}
	if key.requests != nil && !key.requests.AllowN(now, 1) {
		return nil, Refusal(work.CodeRate, fmt.Sprintf("this key has reached its limit of %d requests per minute", c.RequestsPerMinute), waitFor(key.requests, 1, now))
	}
	load.requests++
	return a, nil
}

// checkBudgets refuses a request if no token is left for it. The caller holds the lock.
func (a *admission) checkBudgets(now time.Time) error {
	for _, b := range a.budgets {
		if b.balance.TokensAt(now) <= float64(b.expected) { // Much of what is expected may soon be returned.
			return Refusal(work.CodeRate, fmt.Sprintf("%s, with %d reserved for requests in flight", b.refusal, b.expected), waitFor(b.balance, 0, now))
		}
	}
	return nil
}

// expect reserves the tokens that a request may use, until settle. Others may have done so while its body was read.
func (a *admission) expect(tokens int, now time.Time) error {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if err := a.checkBudgets(now); err != nil {
		return err
	}
	a.setExpected(tokens)
	return nil
}

func (a *admission) setExpected(tokens int) {
	for _, b := range a.budgets {
		b.expected += tokens - a.expected
	}
	a.expected = tokens
}

// reserve counts n more bytes of the request's body.
func (a *admission) reserve(n int, onDisk bool) error {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	what := "requests"
	limit := a.limits.Bytes
	total := &a.load.memory
	own := &a.memory
	if onDisk {
		what = "uploads"
		limit = diskFactor * a.limits.Bytes
		total = &a.load.disk
		own = &a.disk
	}
	if limit > 0 && *total+n > limit {
		return Refusal(work.CodeRate, fmt.Sprintf("the %s that tenant %s has in flight are over %d MiB together: retry when some have finished", what, a.tenant, limit>>20), time.Second)
	}
	*total += n
	*own += n
	return nil
}

func (a *admission) release() {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setExpected(0)
	a.load.requests--
	a.load.memory -= a.memory
	a.load.disk -= a.disk
}

// settle replaces the expected tokens by those used, even if the balances are smaller.
func (a *admission) settle(tokens int, now time.Time) {
	const maxMinutes = 24 * 60 // It bounds the loop, whatever an engine reports.
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setExpected(0)
	for _, b := range a.budgets {
		bucket := b.balance
		for left := min(tokens, maxMinutes*bucket.Burst()); left > 0; left -= bucket.Burst() { // A bucket gives at most its burst at a time.
			bucket.ReserveN(now, min(left, bucket.Burst()))
		}
	}
}
