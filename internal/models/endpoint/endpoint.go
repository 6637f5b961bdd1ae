// Package endpoint connects requests, the model scheduler and the workers. It turns what happens into
// events for the scheduler, carries out its commands, and tells each request which engine to use.
//
// A worker is a task that holds GPUs from the pool and runs inference engines, such as vLLM, on them. A class is a set
// of interchangeable workers. Each request in progress is tracked by a Ticket.
//
// One goroutine, the loop, owns all state. Each worker costs three more; see package client.
// Responses do not pass through this package; only their token counts do.
package endpoint

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/selector"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/models/worker/client"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Pool is the GPU pool from which the endpoint gets its workers.
type Pool interface {
	// Tasks returns the workers that are live or failed recently, oldest first, and a channel that is
	// closed when that may have changed.
	Tasks() (all []Task, changed <-chan struct{})
	// Submit requests another worker.
	Submit(ctx context.Context, s Submission) error
	// Cancel stops a worker, allowing it its grace period. why continues "cancelled by the model endpoint,".
	Cancel(ctx context.Context, id work.TaskID, why string) error
	// ExpectedStart returns when a queued worker is expected to start; 0 means unknown.
	ExpectedStart(id work.TaskID) work.Time
}

// Task describes the pool's task that runs one worker.
type Task struct {
	ID       runner.ID // identifies the worker's process under its latest grant of GPUs
	Class    string
	Starting bool // it has its GPUs and does not run yet
	Running  bool
	Reason   work.Reason // why it is not running
	FailedAt work.Time   // when it failed; 0 if it has not

	StartFailure string // see control.Worker
	SubmittedFor int    // the protocol.Version of the server that submitted it; 0 before version 5

	Host      string
	LostGPU   bool     // it is being stopped because one of its GPUs has failed
	Cordoned  bool     // it is being emptied
	Draining  bool     // it must end, even if its models have nowhere to go
	NodeLost  bool     // Kubernetes has lost contact with its node, and will evict it
	Devices   []string // IDs of its GPUs
	GPUKind   string
	GPUs      []sizing.GPU // in the order of Devices
	DeviceMiB int64        // memory of each; 0 means unknown
	SliceMiB  int64        // how much of that is the worker's
	IsShare   bool         // that part is no MIG instance
}

// Options configure an Endpoint.
type Options struct {
	Pool      Pool
	Programs  client.Programs
	Scheduler *schedule.Scheduler
	Log       *slog.Logger

	// HostMiBOverride overrides the host memory that workers report for their engines, if it is not 0.
	HostMiBOverride int64
	// Pinger returns a check that a worker answers. It is nil for workers on this machine, whose end is always seen.
	Pinger func(runner.ID) func(context.Context) error
	// OnDownloaded is called when a model of unknown size is awake, so that its files can be read now. It
	// must not block, and may be nil.
	OnDownloaded func(model string)
	// OnReport is called with a worker's engines after each of its reports, and with none once it is gone. It must
	// not block, and may be nil.
	OnReport func(Task, []protocol.Status)
	// OnTransition and OnTried pass on the scheduler's commands. They must not block, and may be nil.
	OnTransition func(event.Transition)
	OnTried      func(event.RevisionTried)
	// OnLearned is called with what was measured from a model's engines. It must not block, and may be nil.
	OnLearned func(*resolve.Model, catalog.LearnedMemory)
	// ReadSecrets returns the present values of secrets, as VARIABLE=VALUE. It is called only for a model that names some.
	ReadSecrets func(names []string) ([]string, error)
	// Resizer, Sharing and Autoscaled are those of control.Controller.
	Resizer    control.Resizer
	Sharing    control.Sharing
	Autoscaled bool
}

// Endpoint is the loop between requests, the scheduler and the workers.
type Endpoint struct {
	Options
	inbox       chan func()
	progress    progressQueue
	running     atomic.Bool
	ended       chan struct{}
	lastRequest atomic.Uint64
	catalogue   atomic.Pointer[Catalogue]
	holds       holds

	// Only the loop goroutine accesses the remaining fields.
	ctx              context.Context           // of Run
	models           map[string]*resolve.Model // base models (no adapters) by name; nil until the first ReplaceModels
	failureByModel   map[string]string         // the last failure of each model, until it runs again
	noGPUFor         map[string]time.Duration  // by class; see refuseWithoutGPUs
	answers          map[string]answers        // by model
	loading          map[string]bool           // models for which Load is under way
	workers          map[work.TaskID]*workerLink
	fresh            map[work.TaskID]bool // workers that started under this endpoint
	dirty            map[*workerLink]bool // workers whose desired state must be sent again
	tickets          map[event.RequestID]*Ticket
	sentOut          map[event.RequestID]*Ticket // those of remote models
	cachedMachineMiB map[string]int64            // by host name, the last reliable figure of host memory for engines
	switches         uint64                      // number of engine starts and wakes
	control          *control.Controller
	began            time.Time // see now
	steppedAt        work.Time // of the last step
	loggedHandover   work.Handover
	conversations    selector.Conversations
	wishes           selector.Wishes

	// By the name of a class.
	classes         map[string]*resolve.Model // one representative model
	fallbackClasses map[string][]string       // other classes whose workers can run its models
	lastRefusal     map[string]string         // of a worker by the pool, which has been logged
	forecasts       map[string]forecast
}

// New returns an endpoint without models. It serves once Run is called.
func New(o Options) *Endpoint {
	e := &Endpoint{
		Options:          o,
		inbox:            make(chan func(), 256),
		ended:            make(chan struct{}),
		failureByModel:   map[string]string{},
		workers:          map[work.TaskID]*workerLink{},
		dirty:            map[*workerLink]bool{},
		tickets:          map[event.RequestID]*Ticket{},
		sentOut:          map[event.RequestID]*Ticket{},
		cachedMachineMiB: map[string]int64{},
		loading:          map[string]bool{},
		answers:          map[string]answers{},
		began:            time.Now(),
		lastRefusal:      map[string]string{},
		forecasts:        map[string]forecast{},
	}
	e.control = control.New(o.Scheduler, controlledPool{e})
	e.control.Sharing, e.control.Autoscaled = o.Sharing, o.Autoscaled
	e.control.Resizer = o.Resizer
	e.catalogue.Store(&Catalogue{})
	return e
}

// Run is the loop. When ctx ends, workers and engines keep running for the next endpoint to find.
func (e *Endpoint) Run(ctx context.Context) {
	defer close(e.ended)
	e.ctx = ctx
	e.running.Store(true)
	timer := time.NewTimer(time.Hour)
	sweep := time.Tick(time.Minute)
	watch := time.Tick(watchInterval)
	defer timer.Stop()
	var changed <-chan struct{} // It is nil until the models are known, or every worker would look unused.
	for {
		select {
		case <-ctx.Done():
			e.endReports()
			return
		case <-changed:
			e.applyProgress()
			changed = e.syncWorkers()
		case f := <-e.inbox:
			e.applyProgress()
			f()
			if changed == nil && e.models != nil {
				changed = e.syncWorkers()
			}
		case <-timer.C:
			e.applyProgress()
			e.step(event.Tick{})
		case <-sweep:
			e.applyProgress()
			e.sweep()
		case <-watch:
			e.applyProgress()
			e.reportStallTimes()
			e.advanceDrains()
			e.logHandover()
			e.refuseWithoutGPUs()
			e.refuseShutOut()
			e.moveQueued()
			e.grantWish()
			e.control.Poll()
		}
		e.flush()
		wait := time.Hour
		if at := e.control.Next(); at != 0 {
			wait = max(at.Sub(e.now()), 0)
		}
		timer.Reset(wait)
	}
}

// now is the scheduler's clock. It is monotonic, so that a step of the wall clock times nothing out.
func (e *Endpoint) now() work.Time { return work.TimeOf(e.began).Add(time.Since(e.began)) }

// flush sends what has changed to the workers and to the scheduler.
func (e *Endpoint) flush() {
	e.step(nil)
	e.refuseUnservable()
	for l := range e.dirty { // map order is irrelevant: the iterations are independent
		l.sendDesiredState()
	}
	clear(e.dirty)
}

// sweep drops unused adapters and publishes the scheduler's memory figures, which change with load even when no engine
// changes state.
func (e *Endpoint) sweep() {
	for _, l := range e.workers { // map order is irrelevant: the iterations are independent
		for _, s := range l.slots { // map order is irrelevant: the iterations are independent
			l.publishLearnedMemory(s.observed)
			if s.evictAdapters() {
				e.dirty[l] = true
			}
		}
	}
}

// runInLoop runs f in the loop. It reports false if the loop has ended.
func (e *Endpoint) runInLoop(f func()) bool {
	select {
	case e.inbox <- f:
		return true
	case <-e.ended:
		return false
	}
}

// runInLoopAndWait runs f in the loop and waits for it. It does nothing if there is no loop, as on a standby server.
func (e *Endpoint) runInLoopAndWait(f func()) {
	done := make(chan struct{})
	if e.running.Load() && e.runInLoop(func() { defer close(done); f() }) {
		select {
		case <-done:
		case <-e.ended:
		}
	}
}

// ReplaceModels replaces the set of models. Calls must not overlap.
func (e *Endpoint) ReplaceModels(all []*resolve.Model) {
	c := newCatalogue(all)
	before := e.Catalogue()
	e.connectRemotes(c, before)
	// Publish the catalogue only after the update below is queued, so that the loop knows a model before its first
	// request.
	defer e.catalogue.Store(c)
	e.runInLoop(func() {
		// Forget the failures of models that were removed or added, or whose launch settings or adapter changed.
		maps.DeleteFunc(e.failureByModel, func(name, _ string) bool {
			m, previous := c.byNameOrAlias[name], before.byNameOrAlias[name]
			return m == nil || previous == nil ||
				previous.Launching.Launch != m.Launching.Launch ||
				previous.AsAdapter() != m.AsAdapter()
		})
		maps.DeleteFunc(e.answers, func(name string, _ answers) bool { return c.byNameOrAlias[name] == nil })
		e.dropWishes(c)
		e.setModels(c.All)
		for _, l := range e.workers { // map order is irrelevant: the iterations are independent
			e.releaseIfUnused(l)
		}
	})
}

// setModels gives the scheduler the base models, leaving out LoRA adapters, remote models and selectors.
func (e *Endpoint) setModels(all []*resolve.Model) {
	all = slices.DeleteFunc(slices.Clone(all), func(m *resolve.Model) bool { return !m.HasEngines() || m.Unprepared })
	e.models, e.classes = map[string]*resolve.Model{}, map[string]*resolve.Model{}
	for _, m := range all {
		e.models[m.Name] = m
		e.classes[m.Scheduling.Class.Name] = m
	}

	changed := e.describeModels()
	for _, l := range e.workers { // map order is irrelevant: the iterations are independent
		if l.registered {
			changed.Workers = append(changed.Workers, l.describe(nil))
		}
		for _, s := range l.slots { // map order is irrelevant: the iterations are independent
			if l.followPauseChecks(s) {
				e.dirty[l] = true
			}
		}
	}
	e.step(changed)
}

// Catalogue returns the present models.
func (e *Endpoint) Catalogue() *Catalogue { return e.catalogue.Load() }

// step gives the scheduler an event and carries out its commands.
func (e *Endpoint) step(ev event.Event) { e.stepAt(e.now(), ev) }

// stepAt is step for an event that may have waited. The scheduler's clock never goes back.
func (e *Endpoint) stepAt(at work.Time, ev event.Event) {
	e.steppedAt = max(e.steppedAt, at)
	for _, c := range e.control.Step(e.steppedAt, ev) {
		switch c := c.(type) {
		case event.SetEngineState:
			if l := e.workers[c.Worker]; l != nil {
				if c.State == phase.Awake && !statusOf(l.report, c.EngineName).SleepRefused {
					e.switches++
				}
				l.applyCommand(c)
				e.dirty[l] = true
			}
		case event.Transition:
			if e.OnTransition != nil {
				e.OnTransition(c)
			}
		case event.RevisionTried:
			if e.OnTried != nil {
				e.OnTried(c)
			}
		case event.ProbeEngine:
			e.probe(c)
		case event.Prefetch:
			if l := e.workers[c.Worker]; l != nil {
				l.prefetch = c.Model
				e.dirty[l] = true
			}
		case event.DispatchRequest:
			if t := e.tickets[c.Request]; t != nil {
				t.worker, t.engine, t.dispatchedAt = e.workers[c.Worker], c.Engine, time.Now()
				t.deliver()
			}
		case event.SetBuffering:
			if t := e.tickets[c.Request]; t != nil {
				t.buffering.Store(c.Enabled)
			}
		case event.RejectRequest:
			if t := e.tickets[c.Request]; t != nil {
				delete(e.tickets, c.Request)
				if c.Reason.Code == work.CodeQueueFull && !e.Scheduler.JobsInTheWay(t.arrival.Model).Blocked {
					class := t.Model.Scheduling.Class.Name
					// Without an engine, the client should retry when the next worker is expected to start.
					// An existing engine would have capacity long before that.
					if !e.hasEngine(t.arrival.Model) {
						c.RetryAfter = e.retryAfter(class, c.RetryAfter)
					}
					if reason := e.control.Shortage(class).Reason.Msg; reason != "" {
						c.Reason.Msg += " (the next worker is queued: " + reason + ")"
					}
				}
				t.respond(reply{err: &work.Error{Code: c.Reason.Code, Msg: c.Reason.Msg, Retry: c.RetryAfter}})
			}
		case event.ReleaseWorker:
			if l := e.workers[c.Worker]; l != nil {
				l.release()
			}
		}
	}
}
