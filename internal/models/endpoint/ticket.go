package endpoint

import (
	"context"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// Ticket follows one request through the scheduler. Its owner must call Over.
type Ticket struct {
	Model *Model
	e     *Endpoint
	ask   schedule.Ask
	reply chan reply
	held  atomic.Bool

	// These belong to the loop.
	worker    *link  // that it was dispatched to; nil while it is queued
	engine    string // its name on that worker
	adapter   *loadedAdapter
	delivered bool
}

type reply struct {
	engine Engine
	err    error
}

// Engine is where a request must be sent.
type Engine struct {
	URL    string // without a trailing slash
	Kind   string
	Key    string
	Client http.RoundTripper

	Worker   uint64 // the task that runs it
	Name     string // on that worker; see schedule.ModelOf
	Instance string // differs for each engine process, and after each reload of weights

	LoRA    engine.LoRA    // as the engine was started
	Adapter *engine.Loaded // that the request must select; nil for the base model
}

// Ask returns a ticket for a request, and fills in its ID and model. Ticket.Engine queues it.
func (e *Endpoint) Ask(m *Model, a schedule.Ask) *Ticket {
	a.Request, a.Model = schedule.RequestID(e.lastRequest.Add(1)), m.engineName()
	return &Ticket{Model: m, e: e, ask: a, reply: make(chan reply, 1)}
}

// Engine waits for an engine. If that one fails before the first token, a second call finds another.
func (t *Ticket) Engine(ctx context.Context) (Engine, error) {
	if !t.e.do(t.queue) {
		return Engine{}, errStopping
	}
	return t.await(ctx)
}

func (t *Ticket) await(ctx context.Context) (Engine, error) {
	select {
	case r := <-t.reply:
		return r.engine, r.err
	case <-ctx.Done():
		return Engine{}, ctx.Err()
	case <-t.e.ended:
		return Engine{}, errStopping
	}
}

var errStopping = work.Errorf(work.CodeUnavailable, "the server is stopping: try again in a moment")

func (t *Ticket) queue() {
	if m := t.e.models[t.ask.Model]; m != nil && len(m.Secrets) > 0 && !t.e.hasEngine(m.Name) {
		if _, err := m.SecretEnv(); err != nil { // No other model should leave its GPU for this one.
			t.e.failures[m.Name] = err.Error()
			t.refuseStart(err.Error())
			return
		}
	}
	if len(t.e.faults) > 0 && t.e.faults[t.Model.Class.String()].refused {
		t.e.retryNow(t.Model.Class.String())
	}
	t.releaseAdapter()
	t.held.Store(false)
	t.e.tickets[t.ask.Request] = t
	t.worker = nil
	t.delivered = false
	t.e.step(t.ask)
}

// deliver hands a dispatched request its engine, once that is awake and has the request's adapter.
func (t *Ticket) deliver() {
	l := t.worker
	s, status := l.slots[t.engine], statusOf(l.report, t.engine)
	if t.delivered || !s.isAwake(status) {
		return
	}
	r := reply{engine: l.address(s, s.meter)}
	if t.Model.Base != "" {
		if r.engine.Adapter, r.err = t.loadAdapter(s, status); r.engine.Adapter == nil && r.err == nil {
			return
		}
	}
	t.delivered = true
	t.respond(r)
}

func (l *link) address(s *slot, client http.RoundTripper) Engine {
	return Engine{URL: "http://127.0.0.1:" + strconv.Itoa(s.port), Worker: l.ID.Task, Name: s.Model, Instance: s.instance, Kind: s.Kind, Key: s.Key, Client: client, LoRA: s.LoRA}
}

func (t *Ticket) respond(r reply) {
	select {
	case t.reply <- r:
	default: // The client has stopped waiting.
	}
}

// HasEngine reports whether the request's model has an engine that is starting, asleep or awake.
func (t *Ticket) HasEngine() (has bool) {
	t.e.read(func() { has = t.e.hasEngine(t.Model.engineName()) })
	return has
}

func (e *Endpoint) hasEngine(model string) bool {
	for _, l := range e.workers { // order: any will do
		for name, s := range l.slots { // order: as above
			if schedule.ModelOf(name) == model && s.State != schedule.Cold {
				return true
			}
		}
	}
	return false
}

// Progress reports new tokens of the response, and its reserve as in schedule.Said.
func (t *Ticket) Progress(tokens int, reserve time.Duration) {
	t.e.do(func() { t.e.step(schedule.Said{Request: t.ask.Request, Tokens: tokens, Reserve: reserve}) })
}

// Held reports whether the response should build a reserve of tokens, because its engine may be paused.
func (t *Ticket) Held() bool { return t.held.Load() }

// Over reports that the engine has finished with the request.
func (t *Ticket) Over() {
	t.e.do(func() {
		t.releaseAdapter()
		delete(t.e.tickets, t.ask.Request)
		t.e.step(schedule.Over{Request: t.ask.Request})
	})
}
