package endpoint

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A request that has its engine may still wait in the gateway, for one of llama.cpp's slots or for room in its context. The
// scheduler takes it for running, so its owner reports that wait as a hold. Selectors count it as time in a queue.

// ErrMoved ends a hold, because the request has another target now. Its owner calls WaitForEngine again.
var ErrMoved = errors.New("the request has moved to another target")

// briefHold is how long a request may be held without a wait for others: its prompt is counted, or its slot wiped.
const briefHold = time.Second

type hold struct {
	engine Engine
	since  work.Time
	cancel context.CancelCauseFunc
}

// holds has the requests that are held. Most holds end at once, so they do not pass through the loop.
type holds struct {
	mu       sync.Mutex
	byTicket map[*Ticket]hold
}

// Hold reports that the request waits before it is sent to e. cancel gets ErrMoved if it must stop waiting.
func (t *Ticket) Hold(e Engine, cancel context.CancelCauseFunc) {
	h := &t.e.holds
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byTicket == nil {
		h.byTicket = map[*Ticket]hold{}
	}
	h.byTicket[t] = hold{e, t.e.now(), cancel}
}

// EndHold ends a hold, and reports whether there was one. Unless cause is nil, it cancels the wait with that. No call cancels
// a wait after another call has returned.
func (t *Ticket) EndHold(cause error) bool {
	h := &t.e.holds
	h.mu.Lock()
	defer h.mu.Unlock()
	held, isHeld := h.byTicket[t]
	if delete(h.byTicket, t); isHeld && cause != nil {
		held.cancel(cause)
	}
	return isHeld
}

// isWaiting reports whether the request has yet to be sent to an engine.
func (t *Ticket) isWaiting() bool {
	h := &t.e.holds
	h.mu.Lock()
	defer h.mu.Unlock()
	_, isHeld := h.byTicket[t]
	return isHeld || t.worker == nil || !t.engineDelivered
}

// withHolds corrects a model's outlook if requests are held for each of its awake engines, because a new one would wait
// behind those. As with a queue, a wait that has lasted long will probably go on for as long again.
func (e *Endpoint) withHolds(model string, o schedule.Outlook) schedule.Outlook {
	var instances []string
	var longest time.Duration
	e.holds.mu.Lock()
	for _, h := range e.holds.byTicket { // map order is irrelevant: a set and a maximum
		if age := e.now().Sub(h.since); age >= briefHold && event.ModelOf(h.engine.Name) == model {
			instances, longest = append(instances, h.engine.Instance), max(longest, age)
		}
	}
	e.holds.mu.Unlock()
	isFree := func(awake Engine) bool { return !slices.Contains(instances, awake.Instance) }
	if longest > 0 && !slices.ContainsFunc(e.awakeEngines(model), isFree) {
		o.Admits, o.Wait = false, max(o.Wait, longest)
	}
	return o
}
