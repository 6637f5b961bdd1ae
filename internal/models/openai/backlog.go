package openai

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
)

// batchSize is how many requests that do not stream one key may have open for one model before further ones count as
// its backlog: the work of a script, for which no person waits.
const batchSize = 16

type laneID struct{ tenant, key, model string }

// lane queues one key's requests to one model, if they do not stream. The scheduler sees only the first, so a backlog
// costs it nothing, and the wait limit counts from the last time that the lane advanced.
type lane struct {
	open    int           // guarded by Limits.mu
	isBatch atomic.Bool   // it has had a backlog
	waiting atomic.Int64  // behind the first
	first   chan struct{} // has an element while a request is the first, which then owns the last two fields
	running chan struct{} // bounds the requests in engines by Limits.MaxInFlight

	refusal   error // of an earlier first request
	refusedAt time.Time
}

// waitForEngine is Ticket.WaitForEngine behind the earlier requests of the same lane.
func (a *admission) waitForEngine(ctx context.Context, wait func(context.Context) (endpoint.Engine, error)) (e endpoint.Engine, err error) {
	l, arrived := a.lane, time.Now()
	if l == nil || a.running { // A replay has had its turn.
		return wait(ctx)
	}
	if a.backlog {
		var done func()
		ctx, done = a.untilRefused(ctx)
		defer done()
		defer func() {
			if err != nil && errors.Is(context.Cause(ctx), errBacklogRefused) {
				err = errBacklogRefused
			}
		}()
	}
	l.waiting.Add(1)
	a.running = acquire(ctx, l.running)
	isFirst := a.running && acquire(ctx, l.first)
	l.waiting.Add(-1)
	if !isFirst {
		return e, ctx.Err()
	}
	defer func() { <-l.first }()
	if arrived.Before(l.refusedAt) { // Otherwise the nth request would learn of an outage after n timeouts.
		return e, l.refusal
	}
	if e, err = wait(ctx); err != nil && ctx.Err() == nil && asError(err).Code != codeContextLength {
		l.refusal, l.refusedAt = err, time.Now()
	}
	return e, err
}

// leaveLane lets the next request of the lane proceed, although this one has not ended.
func (a *admission) leaveLane() {
	if a.running {
		a.running = false
		<-a.lane.running
	}
}

// acquire takes a place in a semaphore. Go serves a channel's blocked senders in order.
func acquire(ctx context.Context, semaphore chan<- struct{}) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// Waiting returns how many requests for a model are queued in the gateway, where the scheduler does not see them.
func (l *Limits) Waiting(model string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, x := range l.lanes { // map order is irrelevant: a sum
		if id.model == model {
			n += int(x.waiting.Load())
		}
	}
	return n
}

var errBacklogRefused = errors.New("the server is restarting, and this request of a batch had not started: send it again")

// RefuseBacklogs refuses the backlogs that wait, and all later ones. They would keep the server from exiting.
func (l *Limits) RefuseBacklogs() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopping = true
	for _, cancel := range l.backlogs { // map order is irrelevant: the iterations are independent
		cancel(errBacklogRefused)
	}
}

// untilRefused returns a context that RefuseBacklogs ends.
func (a *admission) untilRefused(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	l := a.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.backlogs == nil {
		l.backlogs = map[*admission]context.CancelCauseFunc{}
	}
	l.backlogs[a] = cancel
	if l.stopping {
		cancel(errBacklogRefused)
	}
	return ctx, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.backlogs, a)
		cancel(nil)
	}
}

// awaitTokens is reserveTokens for a backlog, which a limit slows down instead of failing it. It does not wait for an allowance
// to return.
func (a *admission) awaitTokens(ctx context.Context, tokens int) error {
	for ctx.Err() == nil {
		if err := a.reserveTokens(tokens, time.Now()); err == nil || asError(err).Code == codeAllowance {
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(100 * time.Millisecond):
		}
	}
	return ctx.Err()
}
