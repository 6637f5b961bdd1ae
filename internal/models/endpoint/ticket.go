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

// Ask describes a request for a model.
type Ask struct {
	Model  *Model
	Prompt int // tokens, estimated

	Tenant string  // tenants take fair turns within a model
	Weight float64 // the tenant's; 0 means 1

	// Affinity is equal for requests that begin with the same prompt; 0 means none. They go to the
	// replica that served the last of them while it has capacity, because it has their prefix cached.
	Affinity uint64

	// Worker is the Engine.Worker that holds state which the request refers to; 0 means any. The request
	// waits for that worker's replica as long as there is one.
	Worker uint64
}

// Ticket follows one request through the scheduler. Its owner must call Over.
type Ticket struct {
	Ask
	e     *Endpoint
	id    schedule.RequestID
	reply chan reply
	load  bool // see Endpoint.Load
	held  atomic.Bool

	// These belong to the loop.
	worker    *link // that it was dispatched to; nil while it is queued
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
	Instance string // differs for each engine process, and after each reload of weights

	LoRA    engine.LoRA    // as the engine was started
	Adapter *engine.Loaded // that the request must select; nil for the base model
}

// Ask returns a ticket for a request. Ticket.Engine queues it.
func (e *Endpoint) Ask(a Ask) *Ticket {
	return &Ticket{Ask: a, e: e, id: schedule.RequestID(e.lastRequest.Add(1)), reply: make(chan reply, 1)}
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
	if len(t.e.faults) > 0 && t.e.faults[t.Model.Class.String()].refused {
		t.e.retryNow(t.Model.Class.String())
	}
	t.releaseAdapter()
	t.held.Store(false)
	t.e.tickets[t.id], t.worker, t.delivered = t, nil, false
	t.e.step(schedule.Ask{Request: t.id, Model: t.Model.engineName(), Prompt: t.Prompt, Affinity: t.Affinity, Worker: work.TaskID(t.Worker), Load: t.load,
		Tenant: t.Tenant, Weight: t.Weight})
}

// deliver hands a dispatched request its engine, once that is awake and has the request's adapter.
func (t *Ticket) deliver() {
	l := t.worker
	s, status := l.slots[t.Model.engineName()], statusOf(l.report, t.Model.engineName())
	if t.delivered || s == nil || s.State != schedule.Awake || status.State != schedule.Awake || status.Changes != "" || status.Port == 0 {
		return
	}
	r := reply{engine: Engine{URL: "http://127.0.0.1:" + strconv.Itoa(status.Port), Worker: l.ID.Task, Instance: s.instance, Kind: s.Kind, Key: s.Key, Client: s.meter, LoRA: s.LoRA}}
	if t.Model.Base != "" {
		if r.engine.Adapter, r.err = t.loadAdapter(s, status); r.engine.Adapter == nil && r.err == nil {
			return
		}
	}
	t.delivered = true
	t.respond(r)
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
		if s := l.slots[model]; s != nil && s.State != schedule.Cold {
			return true
		}
	}
	return false
}

// Progress reports new tokens of the response, and its reserve as in schedule.Said.
func (t *Ticket) Progress(tokens int, reserve time.Duration) {
	t.e.do(func() { t.e.step(schedule.Said{Request: t.id, Tokens: tokens, Reserve: reserve}) })
}

// Held reports whether the response should build a reserve of tokens, because its engine may be paused.
func (t *Ticket) Held() bool { return t.held.Load() }

// Over reports that the engine has finished with the request.
func (t *Ticket) Over() {
	t.e.do(func() {
		t.releaseAdapter()
		delete(t.e.tickets, t.id)
		t.e.step(schedule.Over{Request: t.id})
	})
}
