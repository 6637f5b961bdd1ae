package openai

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Limits apply to each tenant, across all of its API keys. 0 means no limit.
type Limits struct {
	MaxInFlight     int     // requests in flight
	TokensPerMinute float64 // prompt and output tokens per minute
	MaxBodyBytes    int     // JSON bodies of the requests in flight; uploads may take diskFactor times as much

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

// tokenBudget is a limit of tokens per minute. Its balance is negative after a request that was larger than what was
// left.
type tokenBudget struct {
	balance      *rate.Limiter
	reserved     int // tokens reserved by requests in flight
	errorMessage string
}

// newBudget returns nil for no limit.
func newBudget(limit float64, format string, args ...any) *tokenBudget {
	if limit < 1 {
		return nil
	}
	return &tokenBudget{balance: perMinute(limit), errorMessage: fmt.Sprintf(format, args...)}
}

// perMinute returns a token bucket that refills at n per minute and holds at most n, or nil for no limit.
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

// admission is one request's part of its tenant's load. admit creates it, reserveBytes counts the body as it is read,
// and reserveTokens sets aside an estimate of the tokens. At the end, settle charges the actual tokens, and release
// frees the rest.
type admission struct {
	limits         *Limits
	tenant         string
	load           *tenantLoad
	budgets        []*tokenBudget
	reservedTokens int
	memory, disk   int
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
		load = &tenantLoad{tokens: newBudget(l.TokensPerMinute,
			"tenant %s has exceeded its limit of %g tokens per minute (limits.model_tokens)",
			tenant, l.TokensPerMinute)}
		l.tenants[tenant] = load
	}
	if l.MaxInFlight > 0 && load.requests >= l.MaxInFlight {
		return nil, Refusal(work.CodeRate, fmt.Sprintf("tenant %s has %d requests in flight, which is its limit (limits.model_requests): retry when some have finished",
			tenant, load.requests), time.Second)
	}
	key, known := l.keys[c.Key]
	if !known && c.RequestsPerMinute+c.TokensPerMinute > 0 {
		key = keyLoad{
			perMinute(float64(c.RequestsPerMinute)),
			newBudget(float64(c.TokensPerMinute), "this key has exceeded its limit of %d tokens per minute", c.TokensPerMinute),
		}
		l.keys[c.Key] = key
	}
	a := &admission{limits: l, tenant: tenant, load: load}
	a.budgets = slices.DeleteFunc([]*tokenBudget{load.tokens, key.tokens}, func(b *tokenBudget) bool { return b == nil })
	if err := a.checkBudgets(now); err != nil {
		return nil, err
	}
	if key.requests != nil && !key.requests.AllowN(now, 1) {
		return nil, Refusal(work.CodeRate, fmt.Sprintf("this key has reached its limit of %d requests per minute",
			c.RequestsPerMinute), waitFor(key.requests, 1, now))
	}
	load.requests++
	return a, nil
}

// checkBudgets refuses a request if no token is left for it. The caller holds the lock.
func (a *admission) checkBudgets(now time.Time) error {
	for _, b := range a.budgets {
		if b.balance.TokensAt(now) <= float64(b.reserved) { // The retry delay ignores reservations, which may soon be returned.
			return Refusal(work.CodeRate, fmt.Sprintf("%s, with %d reserved for requests in flight",
				b.errorMessage, b.reserved), waitFor(b.balance, 0, now))
		}
	}
	return nil
}

// reserveTokens reserves the tokens that a request may use, until settle. It checks the budgets again, because other
// requests may have reserved tokens while the body was read.
func (a *admission) reserveTokens(tokens int, now time.Time) error {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if err := a.checkBudgets(now); err != nil {
		return err
	}
	a.setReserved(tokens)
	return nil
}

func (a *admission) setReserved(tokens int) {
	for _, b := range a.budgets {
		b.reserved += tokens - a.reservedTokens
	}
	a.reservedTokens = tokens
}

// reserveBytes counts n more bytes of the request's body.
func (a *admission) reserveBytes(n int, onDisk bool) error {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	what := "requests"
	limit := a.limits.MaxBodyBytes
	total := &a.load.memory // all of the tenant's requests
	own := &a.memory        // this request
	if onDisk {
		what = "uploads"
		limit = diskFactor * a.limits.MaxBodyBytes
		total = &a.load.disk
		own = &a.disk
	}
	if limit > 0 && *total+n > limit {
		return Refusal(work.CodeRate, fmt.Sprintf("the %s that tenant %s has in flight are over %d MiB together: retry when some have finished",
			what, a.tenant, limit>>20), time.Second)
	}
	*total += n
	*own += n
	return nil
}

func (a *admission) release() {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setReserved(0)
	a.load.requests--
	a.load.memory -= a.memory
	a.load.disk -= a.disk
}

// settle releases the reservation and charges the tokens actually used, even if that makes a balance negative.
func (a *admission) settle(tokens int, now time.Time) {
	const maxMinutes = 24 * 60 // It bounds the loop, whatever an engine reports.
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setReserved(0)
	for _, b := range a.budgets {
		bucket := b.balance
		for left := min(tokens, maxMinutes*bucket.Burst()); left > 0; left -= bucket.Burst() { // A bucket gives at most its burst at a time.
			bucket.ReserveN(now, min(left, bucket.Burst()))
		}
	}
}
