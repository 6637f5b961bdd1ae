package openai

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Limits bound what a tenant and each of its API keys may ask for. 0 means no limit.
type Limits struct {
	MaxInFlight     int     // a tenant's requests in flight, apart from backlogs
	TokensPerMinute float64 // a tenant's prompt and output tokens per minute

	// These bound one key's open requests, backlog included. A tenant may have tenantFactor times as much.
	MaxOpen      int
	MaxBodyBytes int // JSON bodies; uploads may take diskFactor times as much

	mu      sync.Mutex
	tenants map[string]*tenantLoad
	keys    map[string]keyLoad // of the keys that have limits of their own
	lanes   map[laneID]*lane

	spenders map[string]*spender // the keys with allowances
	storeDue chan struct{}       // see StoreDue

	stopping bool                                   // see RefuseBacklogs
	backlogs map[*admission]context.CancelCauseFunc // those that wait
}

const diskFactor, tenantFactor = 8, 2

// openRequests counts requests, and the bytes of their bodies.
type openRequests struct{ count, memory, disk int }

func (o *openRequests) add(x openRequests) {
	o.count += x.count
	o.memory += x.memory
	o.disk += x.disk
}

// keyRequests are the open requests of one key.
type keyRequests struct {
	openRequests
	editing sync.Mutex // see stash.edit
}

type tenantLoad struct {
	open     openRequests
	byKey    map[string]*keyRequests
	inFlight int // see MaxInFlight
	tokens   *tokenBudget
}

// keyLoad is what a key has left of its limits.
type keyLoad struct {
	requestsPerMinute, tokensPerMinute int // the limits that the buckets were made for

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
	return work.Seconds((n - bucket.TokensAt(now)) / float64(bucket.Limit()))
}

// admission is one request's part of its tenant's load. admit creates it, reserveBytes counts the body as it is read,
// enter queues it, and reserveTokens sets aside an estimate of the tokens. At the end, settle charges the actual tokens, and release
// frees the rest.
type admission struct {
	limits *Limits
	laneID
	load           *tenantLoad
	ofKey          *keyRequests
	budgets        []*tokenBudget
	spender        *spender // nil unless its key has an allowance
	reservedTokens int
	own            openRequests

	lane     *lane // nil unless it is queued in one
	backlog  bool
	inFlight bool // it counts in tenantLoad.inFlight
	running  bool // it has an element in lane.running
}

// admit counts a request as open until it is released, or refuses it.
func (l *Limits) admit(c Caller, now time.Time) (*admission, error) {
	tenant := c.Tenant
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tenants == nil {
		l.tenants, l.keys, l.lanes = map[string]*tenantLoad{}, map[string]keyLoad{}, map[laneID]*lane{}
	}
	load := l.tenants[tenant]
	if load == nil {
		load = &tenantLoad{byKey: map[string]*keyRequests{}, tokens: newBudget(l.TokensPerMinute,
			"tenant %s has exceeded its limit of %g tokens per minute (limits.model_tokens)",
			tenant, l.TokensPerMinute)}
		l.tenants[tenant] = load
	}
	if l.MaxOpen > 0 && load.open.count >= tenantFactor*l.MaxOpen {
		return nil, tooMany("tenant %s has %d open requests, which is its limit", tenant, load.open.count)
	}
	key := l.loadOfKey(c)
	a := &admission{limits: l, laneID: laneID{tenant: tenant, key: c.Key}, load: load}
	a.budgets = slices.DeleteFunc([]*tokenBudget{load.tokens, key.tokens}, func(b *tokenBudget) bool { return b == nil })
	a.spender = l.spenderOf(c, now)
	if err := a.spender.checkSpent(now); err != nil {
		return nil, err
	}
	// A batch may queue behind its own requests. reserveTokens refuses whatever turns out to be no backlog.
	if open := load.byKey[c.Key]; open == nil || open.count < batchSize {
		if err := a.checkBudgets(now); err != nil {
			return nil, err
		}
	}
	if key.requests != nil && !key.requests.AllowN(now, 1) {
		return nil, Refusal(work.CodeRate, fmt.Sprintf("this key has reached its limit of %d requests per minute",
			c.RequestsPerMinute), waitFor(key.requests, 1, now))
	}
	a.ofKey = cmp.Or(load.byKey[c.Key], &keyRequests{})
	load.byKey[c.Key] = a.ofKey
	a.add(openRequests{count: 1})
	return a, nil
}

// loadOfKey returns a key's buckets. A limit that has changed gets a full one, as it would on a new server. The caller
// holds the lock.
func (l *Limits) loadOfKey(c Caller) keyLoad {
	key := l.keys[c.Key]
	if key.requestsPerMinute != c.RequestsPerMinute {
		key.requestsPerMinute, key.requests = c.RequestsPerMinute, perMinute(float64(c.RequestsPerMinute))
	}
	if key.tokensPerMinute != c.TokensPerMinute {
		key.tokensPerMinute = c.TokensPerMinute
		key.tokens = newBudget(float64(c.TokensPerMinute), "this key has exceeded its limit of %d tokens per minute", c.TokensPerMinute)
	}
	if key == (keyLoad{}) {
		delete(l.keys, c.Key)
	} else {
		l.keys[c.Key] = key
	}
	return key
}

func (a *admission) add(x openRequests) {
	a.own.add(x)
	a.load.open.add(x)
	a.ofKey.add(x)
}

func tooMany(format string, args ...any) error {
	return Refusal(work.CodeRate, fmt.Sprintf(format, args...)+": retry when some have finished", time.Second)
}

// enter gives a parsed request a place among its tenant's requests in flight, or in its key's backlog.
func (a *admission) enter(model string, useLane bool) (backlog bool, err error) {
	l := a.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	a.model = model
	queue := l.lanes[a.laneID]
	backlog = useLane && queue != nil && queue.open >= batchSize
	switch {
	case l.MaxOpen > 0 && a.ofKey.count > l.MaxOpen:
		return false, tooMany("this key has %d open requests, which is its limit", l.MaxOpen)
	case backlog:
		queue.isBatch.Store(true)
		a.backlog = true
	case l.MaxInFlight > 0 && a.load.inFlight >= l.MaxInFlight:
		return false, tooMany("tenant %s has %d requests in flight, which is its limit (limits.model_requests)", a.tenant, a.load.inFlight)
	default:
		a.inFlight = true
		a.load.inFlight++
	}
	if useLane {
		if queue == nil {
			queue = &lane{first: make(chan struct{}, 1), running: make(chan struct{}, cmp.Or(l.MaxInFlight, math.MaxInt32))}
		}
		a.lane, l.lanes[a.laneID] = queue, queue
		queue.open++
	}
	return backlog, nil
}

// checkBudgets refuses a request if no token is left for it. The caller holds the lock.
func (a *admission) checkBudgets(now time.Time) error {
	if err := cmp.Or(a.spender.checkSpent(now), a.spender.checkReserved(now)); err != nil {
		return err
	}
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
	if a.spender != nil {
		a.spender.reserved += int64(tokens - a.reservedTokens)
	}
	a.reservedTokens = tokens
}

// reserveBytes counts n more bytes of the request's body, or of what is held back of its response.
func (a *admission) reserveBytes(n int, onDisk bool) error {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	key, tenant := a.ofKey, a.load.open
	what, limit, more := "requests", a.limits.MaxBodyBytes, openRequests{memory: n}
	used := max(key.memory+n, (tenant.memory+n)/tenantFactor)
	if onDisk {
		what, limit, more = "uploads", diskFactor*limit, openRequests{disk: n}
		used = max(key.disk+n, (tenant.disk+n)/tenantFactor)
	}
	if limit > 0 && used > limit {
		return tooMany("the %s in flight are over %d MiB for this key, or %d MiB for tenant %s", what, limit>>20, tenantFactor*limit>>20, a.tenant)
	}
	a.add(more)
	return nil
}

// releaseBytes takes back reserveBytes before the request ends.
func (a *admission) releaseBytes(n int, onDisk bool) {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if onDisk {
		a.add(openRequests{disk: -n})
	} else {
		a.add(openRequests{memory: -n})
	}
}

func (a *admission) release() {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setReserved(0)
	a.add(openRequests{-1, -a.own.memory, -a.own.disk})
	if a.ofKey.count == 0 {
		delete(a.load.byKey, a.key)
	}
	if a.inFlight {
		a.load.inFlight--
	}
	if a.running {
		<-a.lane.running
	}
	if a.lane != nil {
		a.lane.open--
		if a.lane.open == 0 {
			delete(a.limits.lanes, a.laneID)
		}
	}
}

// settle releases the reservation and charges the tokens actually used, even if that makes a balance negative.
func (a *admission) settle(tokens int, now time.Time) {
	const maxMinutes = 24 * 60 // It bounds the loop, whatever an engine reports.
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	a.setReserved(0)
	a.limits.spend(a.spender, int64(tokens), now)
	for _, b := range a.budgets {
		bucket := b.balance
		for left := min(tokens, maxMinutes*bucket.Burst()); left > 0; left -= bucket.Burst() { // A bucket gives at most its burst at a time.
			bucket.ReserveN(now, min(left, bucket.Burst()))
		}
	}
}
