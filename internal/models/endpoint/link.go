package endpoint

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/client"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// workerLink is the model gateway's side of one worker: what it should run, and what it last reported.
//
// A worker is a task that holds GPUs and runs inference engines on them. The scheduler's commands edit the slots, and
// sendDesiredState sends all of them under a new revision, which the worker's reports acknowledge.
//
// An engine is awake (weights on the GPU), asleep (weights in host memory) or cold (no process).
type workerLink struct {
	Task
	maintenance
	reachability
	e    *Endpoint
	conn *client.Conn

	slots         map[string]*engineSlot // by the engine's name
	prefetch      string                 // the model that starts or wakes from disk next
	exitRequested bool
	revision      uint64 // of the last desired state sent

	registered bool // it has reported, and the scheduler knows it
	report     protocol.Report
	inherited  []event.InheritedRequest
	capacity   capacity // as the scheduler was last told
	hostMemoryState
}

// engineSlot is the desired state of one engine.
type engineSlot struct {
	// Engine keeps the command that the engine was started with, so that a change of the model does not restart it
	// under running requests. Its StateRevision is 0 until the current State has been sent to the worker.
	protocol.Engine
	observed     event.EngineObserved // as the scheduler was last told
	usage        protocol.Usage
	upstreamName string                    // of its revision
	port         int                       // of the present instance
	transport    *stallTransport           // carries HTTP requests to that instance
	instance     string                    // random ID that changes with the engine's process or weights
	adapters     map[string]*loadedAdapter // by the engine's name for each
}

func (e *Endpoint) newLink(t Task) *workerLink {
	l := &workerLink{Task: t, e: e, slots: map[string]*engineSlot{}}
	l.conn = client.Connect(e.ctx, e.Programs, t.ID, e.Log,
		func(r protocol.Report) { e.runInLoop(func() { l.applyReport(r) }) },
		func(u protocol.Usage) { e.runInLoop(func() { l.applyUsage(u) }) })
	var ping func(context.Context) error
	if e.Pinger != nil {
		ping = e.Pinger(t.ID)
	}
	go l.conn.Watch(ping, func(err error) { e.runInLoop(func() { l.applyPing(err) }) })
	return l
}

func (l *workerLink) workerID() event.WorkerID { return l.ID.TaskID() }

// isCurrent reports whether the link has been neither removed nor replaced.
func (l *workerLink) isCurrent() bool { return l.e.workers[l.workerID()] == l }

// modelOf returns the model of an engine, or nil if that has been removed.
func (e *Endpoint) modelOf(engine string) *resolve.Model { return e.models[event.ModelOf(engine)] }

// serves reports whether the worker belongs to the given class or to one of that class's fallback classes. A class
// is a kind of worker, with a certain pool, image and GPU request.
func (l *workerLink) serves(class string) bool {
	return l.Class == class || slices.Contains(l.e.fallbackClasses[class], l.Class)
}

// newSlot adds a slot with the model's current command. The command stays empty if the model has been removed.
func (l *workerLink) newSlot(name string) *engineSlot {
	s := &engineSlot{adapters: map[string]*loadedAdapter{}}
	if m := l.e.modelOf(name); m != nil {
		s.Engine, s.upstreamName = m.Launching.Engine, m.UpstreamName
		s.Probe.Inference = firstProbe(m, l.e.answers[m.Name].route)
		// If the secrets cannot be read, none are sent, and the worker refuses to start the engine.
		if values, err := l.e.secretsOf(m); err == nil && len(values) > 0 {
			s.SealedSecrets = protocol.Seal(l.report.PublicKey, values)
		}
	}
	s.ReplicaName = name
	l.slots[name] = s
	return s
}

// applyCommand applies a command of the scheduler to the desired state.
func (l *workerLink) applyCommand(c event.SetEngineState) {
	s := l.slots[c.EngineName]
	switch {
	case s == nil && c.State == phase.Cold: // There is nothing to stop.
		return
	case s == nil || s.State == phase.Cold && c.State != phase.Cold: // A new engine starts.
		s = l.newSlot(c.EngineName)
		s.OffloadMiB = c.OffloadMiB
		if c.DeviceCount < len(l.Devices) { // Without a placement, the engine gets all the worker's GPUs.
			s.Placement = protocol.Placement{FirstDevice: c.FirstDevice, DeviceCount: c.DeviceCount}
		}
	}

	m := l.e.modelOf(c.EngineName)
	// In a reload, this model takes over another model's process, and with it that process's API key.
	if from := l.slots[c.ReloadFrom]; from != nil && m != nil {
		s.ReloadFrom = c.ReloadFrom
		s.Weights = m.Launching.WeightsDir
		s.APIKey = from.APIKey
		delete(l.slots, c.ReloadFrom)
	}
	if m != nil {
		if m.Scheduling.Memory.EngineSizesKVCache(c.KVMiB) {
			// Give only a total budget, within which the engine sizes its own KV cache.
			c.KVMiB = 0
			c.GPUMiB = cmp.Or(c.GPUMiB, l.report.GPUMiB)
		}
		s.KVTokens = m.Scheduling.Memory.Tokens(c.KVMiB)
		if m.Scheduling.Memory.ChosenContext > 0 {
			learned, _ := l.e.Scheduler.Memory(m.Name)
			s.ContextLimit = learned.ContextLimit
		}
	}

	s.State = c.State
	s.GPUMiB = c.GPUMiB
	s.KVMiB = c.KVMiB
	s.Busy = c.Busy
	if l.prefetch == event.ModelOf(c.EngineName) { // It has been acted on, and must not apply to a later sleep.
		l.prefetch = ""
	}
	s.ToDisk = c.ToDisk
	s.StateRevision = 0         // not sent yet
	if c.State != phase.Awake { // A sleep empties the cache.
		s.usage.KV = 0
		s.TryLoader = "" // That was for one wake.
	}
	s.observed = event.EngineObserved{State: s.observed.State} // Forward the next report even if it equals the last one.
}

// sendDesiredState queues the desired state for the worker.
func (l *workerLink) sendDesiredState() {
	// The worker ignores older revisions, and the clock may have been set back.
	l.revision = max(uint64(time.Now().UnixNano()), l.revision+1, l.report.Revision+1)
	desired := protocol.DesiredState{Revision: l.revision, Exit: l.exitRequested}
	if l.SliceMiB < l.DeviceMiB { // The worker has a fractional GPU.
		desired.LimitMiB = l.SliceMiB
	}
	for _, name := range slices.Sorted(maps.Keys(l.slots)) {
		s := l.slots[name]
		if s.StateRevision == 0 {
			s.StateRevision = desired.Revision
		}
		if s.State != phase.Cold {
			s.Adapters = s.wantedAdapters(desired.Revision)
			l.followPauseChecks(s)
			desired.Engines = append(desired.Engines, s.Engine)
		}
	}
	// List the model that starts next as cold, so that the worker can prefetch its weights.
	if m, s := l.e.models[l.prefetch], l.slots[l.prefetch]; m != nil && (s == nil || s.ToDisk) {
		next := m.Launching.Engine
		next.State = phase.Cold
		desired.Engines = append(desired.Engines, next)
	}
	l.conn.Send(desired)
}

// releaseTimeout is how long a released worker may take to exit before its task is cancelled.
const releaseTimeout = 20 * time.Second

// release tells the worker to exit.
func (l *workerLink) release() {
	if l.exitRequested {
		return
	}
	l.exitRequested = true
	l.sendDesiredState()
	time.AfterFunc(releaseTimeout, func() {
		l.e.runInLoop(func() {
			if l.isCurrent() { // The worker is still there.
				go l.e.cancel(l.workerID())
			}
		})
	})
}

// AwaitWorkers gives the running workers two seconds to report. Otherwise the requests that waited through a restart
// would start engines on the first that does, although another has them.
func (e *Endpoint) AwaitWorkers() {
	for range 200 {
		silent := false
		e.runInLoopAndWait(func() {
			for _, l := range e.workers { // map order is irrelevant: any will do
				silent = silent || !l.registered
			}
		})
		if !silent {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// SleepToDisk has a model's idle engines sleep without a copy of their weights, and returns without waiting.
func (e *Endpoint) SleepToDisk(name string) {
	e.runInLoopAndWait(func() { e.step(event.SleepModel{Model: name, ToDisk: true}) })
}

// TryLoader is SleepToDisk, and has the engines that it puts to sleep wake with another loader, once. It does nothing
// and reports false unless all of the model's engines can.
func (e *Endpoint) TryLoader(name, loader string) (able bool) {
	e.runInLoopAndWait(func() {
		var awake []*protocol.Engine
		for _, l := range e.workers { // map order is irrelevant: all are treated alike
			for _, status := range l.report.Engines {
				switch s := l.slots[status.ReplicaName]; {
				case s == nil || event.ModelOf(status.ReplicaName) != name:
				case !status.CanTryLoader:
					return
				case s.State == phase.Awake:
					awake = append(awake, &s.Engine)
				}
			}
		}
		able = true
		e.step(event.SleepModel{Model: name, ToDisk: true})
		for _, s := range awake {
			if s.ToDisk {
				s.TryLoader = loader // It is sent with the wake.
			}
		}
	})
	return able
}

// firstProbe returns what a new engine of the model is asked. clientRoute is where clients were last answered, or "".
func firstProbe(m *resolve.Model, clientRoute string) engine.Inference {
	q := engine.Inference{Model: m.UpstreamName, Route: clientRoute}
	switch {
	case m.Kind != "":
		q.Route, q.Required = engine.RouteOf(m.Kind), true
	case m.Previous != nil:
		q.Route = cmp.Or(engine.RouteOf(m.Previous.Kind), m.Previous.AnsweredRoute, clientRoute)
		q.Required = q.Route != ""
	case m.ListedKind == apitype.KindReranking, m.ListedKind == apitype.KindEmbedding: // It may answer on an earlier route too.
		q.Route = engine.RouteOf(m.ListedKind)
	}
	return q
}
