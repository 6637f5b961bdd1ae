package endpoint

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Ticket follows one request through the scheduler. Its owner must call Finish.
//
// WaitForEngine queues the request. The scheduler then dispatches it to an inference engine on a worker, which is a task
// that holds GPUs. Once that engine is awake (its weights are on the GPU), deliver lets WaitForEngine return. The owner
// sends the request to the engine itself, and reports the tokens with Progress.
type Ticket struct {
	Model     *resolve.Model // after Select, only the loop may read it
	Sender    Sender         // set before WaitForEngine; zero for a load command
	Scope     string         // likewise; see Scopes. It is "" for a request without a prompt.
	e         *Endpoint
	arrival   event.RequestArrived
	reply     chan reply
	buffering atomic.Bool
	tokens    atomic.Int64 // reported by Progress
	isRemote  atomic.Bool  // it has gone out, and has not finished
	selection *selection   // nil unless the request is to a selector

	// WhileQueued is called now and then by WaitForEngine, which returns its error. It may be nil.
	WhileQueued func(context.Context) error

	progressed bool // the owner has called Progress since WaitForEngine

	// Only the endpoint's loop goroutine accesses these fields.
	worker          *workerLink // where it was dispatched; nil while it is queued
	engine          string      // the engine's name on that worker
	dispatchedAt    time.Time
	adapter         *loadedAdapter
	fellBack        bool // its adapter's new revision cannot be loaded, so it uses the previous one
	engineDelivered bool // the dispatch has been passed on to the caller of WaitForEngine
}

type reply struct {
	engine Engine
	err    error
}

// Engine is where a request must be sent.
type Engine struct {
	// For a remote model, only these are set. WhyRemote is apitype.ModelRequest.WentOut.
	Remote    *remote.Remote
	WhyRemote string

	URL    string // without a trailing slash
	Kind   string
	Key    string
	Client http.RoundTripper

	Worker   uint64 // the task that runs it
	Name     string // on that worker; see event.ModelOf
	Instance string // differs for each engine process, and after each reload of weights

	UpstreamName   string // see apitype.ModelSpec
	SeparatesSlots bool   // the sender must keep each scope to its own slots; see package slots

	// These say how the engine was started. KVTokens is 0 if it has sized its cache itself.
	Command, Env []string
	KVTokens     int
	Preempts     bool // see engine.Kind.Preempts

	LoRA    engine.LoRA           // as the engine was started
	Adapter *engine.LoadedAdapter // that the request must select; nil for the base model
}

// NewTicket returns a ticket for a request, and fills in its ID and model. The request is not queued until
// WaitForEngine is called.
func (e *Endpoint) NewTicket(m *resolve.Model, arrival event.RequestArrived) *Ticket {
	arrival.Request = event.RequestID(e.lastRequest.Add(1))
	arrival.Model = m.EngineName()
	return &Ticket{Model: m, e: e, arrival: arrival, reply: make(chan reply, 1)}
}

// WaitForEngine queues the request and waits until it is assigned an engine. If the engine fails before the first
// token, call it again to get another.
func (t *Ticket) WaitForEngine(ctx context.Context) (Engine, error) {
	t.progressed = false
	for t.e.runInLoop(t.queue) {
		if e, err := t.await(ctx); !errors.Is(err, errOtherScope) {
			return e, err
		}
	}
	return Engine{}, ErrStopped
}

func (t *Ticket) await(ctx context.Context) (Engine, error) {
	for pause := FirstQueueCheck; ; pause = min(2*pause, watchInterval) {
		var due <-chan time.Time
		if t.WhileQueued != nil {
			due = time.After(pause)
		}
		select {
		case r := <-t.reply:
			return r.engine, r.err
		case <-ctx.Done():
			return Engine{}, ctx.Err()
		case <-t.e.ended:
			return Engine{}, ErrStopped
		case <-due:
			if err := t.checkQueued(ctx); err != nil {
				return Engine{}, err
			}
		}
	}
}

// FirstQueueCheck is how long a request waits before WhileQueued is first called.
const FirstQueueCheck = 100 * time.Millisecond

// checkQueued withdraws the request if WhileQueued fails it, unless a selector has moved it meanwhile.
func (t *Ticket) checkQueued(ctx context.Context) error {
	choice := func() *Choice {
		if t.selection == nil {
			return nil
		}
		return t.Choice()
	}
	before, err := choice(), t.WhileQueued(ctx)
	if err == nil {
		return nil
	}
	hasMoved := false
	t.e.runInLoopAndWait(func() {
		if hasMoved = choice() != before; !hasMoved {
			t.withdraw()
			select {
			case <-t.reply: // It was dispatched meanwhile.
			default:
			}
		}
	})
	if hasMoved {
		return nil
	}
	return err
}

// ErrStopped means that the endpoint has ended before the request had an engine.
var ErrStopped = work.Unavailablef("the server is stopping: try again in a moment")

// queue submits the request to the scheduler, and discards any earlier dispatch. It runs in the loop.
func (t *Ticket) queue() {
	if t.selection != nil && !t.selectTarget() {
		return
	}
	if t.Model.IsRemote() {
		t.sendOut()
		return
	}
	if m := t.e.models[t.arrival.Model]; m != nil && len(m.Secrets) > 0 && !t.e.hasEngine(m.Name) {
		if _, err := t.e.secretsOf(m); err != nil { // Fail now, before another model is evicted for a start that cannot succeed.
			t.e.failureByModel[m.Name] = err.Error()
			t.refuseStart(err.Error())
			return
		}
	}

	// If the pool rejected the last worker submitted for this model's class, try again without waiting for the backoff.
	if t.e.control.Shortage(t.Model.Scheduling.Class.Name).Refused {
		t.e.control.Retry(t.Model.Scheduling.Class.Name)
	}
	t.arrival.NeedsCurrent = t.arrival.IsLoadCommand || t.e.lacksAdapter(t.Model) || t.mustAvoidAny()
	t.releaseAdapter()
	t.buffering.Store(false)
	t.e.tickets[t.arrival.Request] = t
	t.worker = nil
	t.engineDelivered = false
	t.e.step(t.arrival)
}

// deliver hands a dispatched request its engine, once the engine is awake and has the request's adapter.
func (t *Ticket) deliver() {
	worker := t.worker
	slot, status := worker.slots[t.engine], statusOf(worker.report, t.engine)
	if t.engineDelivered || !slot.isAwake(status) {
		return
	}
	r := reply{engine: worker.address(slot, slot.transport)}
	if t.mustAvoid(slot) { // Its worker connected after the request was queued.
		r.err = errOtherScope
	} else if t.Model.Base != "" { // The model is a LoRA adapter.
		r.engine.Adapter, r.err = t.loadAdapter(slot, status)
		if r.engine.Adapter == nil && r.err == nil {
			return // It is still loading. deliver is called again after the worker's next report.
		}
	}
	t.engineDelivered = true
	t.respond(r)
}

// address describes how to reach an engine. The URL is local to the worker, so it must be used with client.
func (l *workerLink) address(s *engineSlot, client http.RoundTripper) Engine {
	if m := l.e.modelOf(s.ReplicaName); m != nil && m.Launching.Launch == s.Launch {
		s.upstreamName = m.UpstreamName
		s.KVTokens = cmp.Or(s.KVTokens, m.Scheduling.Memory.Tokens(s.KVMiB)) // An adopted engine reports only the latter.
	}
	return Engine{
		UpstreamName: s.upstreamName,
		URL:          "http://127.0.0.1:" + strconv.Itoa(s.port),
		Worker:       l.ID.Task,
		Name:         s.ReplicaName,
		Instance:     s.instance,
		Kind:         s.Kind,
		Key:          s.APIKey,
		Client:       client,
		LoRA:         s.LoRA,
		Command:      s.Command,
		Env:          s.Env,
		KVTokens:     s.KVTokens,
		Preempts:     statusOf(l.report, s.ReplicaName).Preempts,

		SeparatesSlots: separatesSlots(s.Launch),
	}
}

func (t *Ticket) respond(r reply) {
	select {
	case t.reply <- r:
	default: // The client has stopped waiting.
	}
}

// HasEngine reports whether the request's model is remote, or has an engine that is starting, asleep or awake.
func (t *Ticket) HasEngine() (has bool) {
	t.e.runInLoopAndWait(func() { has = t.Model.IsRemote() || t.e.hasEngine(t.Model.EngineName()) })
	return has
}

func (e *Endpoint) hasEngine(model string) bool {
	for _, l := range e.workers { // map order is irrelevant: any will do
		for name, s := range l.slots { // map order is irrelevant: any will do
			if event.ModelOf(name) == model && s.State != phase.Cold {
				return true
			}
		}
	}
	return false
}

// ShouldBuffer reports whether the gateway should buffer tokens of the response, so that the stream can continue if its
// engine is paused.
func (t *Ticket) ShouldBuffer() bool { return t.buffering.Load() }

// Finish reports that the engine has finished with the request.
func (t *Ticket) Finish() { t.e.runInLoop(t.withdraw) }

// withdraw takes the request from the scheduler. It runs in the loop.
func (t *Ticket) withdraw() {
	if t.isRemote.Swap(false) {
		delete(t.e.sentOut, t.arrival.Request)
		return
	}
	t.releaseAdapter()
	delete(t.e.tickets, t.arrival.Request)
	t.e.step(event.RequestFinished{Request: t.arrival.Request})
}
