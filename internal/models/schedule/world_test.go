package schedule

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// world surrounds a scheduler with workers and clients. It keeps its own account of memory and checks
// every command against it.
type world struct {
	phases map[string]phase.Phase // by worker and engine

	s           *Scheduler
	now         work.Time
	models      map[string]truth
	workers     map[event.WorkerID]*testWorker
	clients     map[event.RequestID]*client
	pending     []change
	log         []string
	err         error // the first violation
	lastID      event.WorkerID
	logsReasons bool
	started     work.Time // when a start was last under way
}

// truth is a model together with how its engines really behave.
type truth struct {
	event.Model
	event.Abilities
	gpuMiB, residueMiB, sleeperMiB int64
	loadedMiB                      int64 // held by a suspended start
	start, transfer, reload        time.Duration
}

type testWorker struct {
	event.WorkerUpdated
	engines map[string]*testEngine
}

type testEngine struct {
	truth
	state, want       phase.State
	onDisk            bool
	startLeft         time.Duration
	ends              work.Time
	held, hostMiB     int64
	kvMiB, offloadMiB int64
	at                slot // without its worker
}

type client struct {
	model   string
	queued  work.Time
	worker  event.WorkerID // 0 while it is queued
	engine  string
	tokens  int
	patient bool // it is a load
	paced   bool // it has reported a reserve
	held    bool
}

// change is a report that a worker will make. One without a model is the worker's exit.
type change struct {
	at work.Time
	event.EngineObserved
}

const (
	epoch      = work.Time(time.Hour)
	processMiB = 512
)

func newWorld(cfg Config) *world {
	return &world{s: New(cfg), now: epoch, models: map[string]truth{}, workers: map[event.WorkerID]*testWorker{}, clients: map[event.RequestID]*client{}}
}

func (w *world) logf(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%-7s ", w.now.Sub(epoch).Round(10*time.Millisecond))+strings.ReplaceAll(fmt.Sprintf(format, args...), "\t", "#"))
}

func (w *world) violate(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf("%s: %w", w.now.Sub(epoch), fmt.Errorf(format, args...))
	}
}

func (w *world) setModels(all []truth) {
	var models []event.Model
	for _, m := range all {
		w.models[m.Name], models = m, append(models, m.Model)
	}
	w.step(event.ModelsChanged{All: models})
}

func (w *world) addWorker(x event.WorkerUpdated) {
	if w.workers[x.ID] == nil {
		w.workers[x.ID] = &testWorker{engines: map[string]*testEngine{}}
	}
	w.workers[x.ID].WorkerUpdated = x
	for _, e := range x.Engines {
		w.workers[x.ID].engines[e.EngineName] = &testEngine{truth: w.models[e.EngineName], state: e.State, want: e.State, held: e.GPUMiB, at: slot{gpuCount: min(max(w.models[e.EngineName].Class.Milli/1000, 1), max(x.Devices, 1))}}
	}
	w.step(x)
}

func (w *world) step(ev event.Event) {
	w.noteStarts()
	for _, c := range w.s.Step(w.now, ev) {
		w.apply(c)
	}
	w.noteStarts()
	if err := w.s.check(); err != nil {
		w.violate("%w", err)
	}
	for id, r := range w.clients { // map order is irrelevant: any violation will do
		if p := w.s.cfg.QueueTimeout; r.worker == 0 && !r.patient && p > 0 && w.now > max(r.queued, w.started).Add(p+time.Second) {
			w.violate("request %d has been queued since %s", id, r.queued.Sub(epoch))
		}
		if on := w.workers[r.worker]; on != nil && !r.held && on.engines[r.engine] != nil && on.engines[r.engine].want == phase.Asleep {
			w.violate("request %d is paused, and would spend its reserve at once", id)
		}
	}
}

func (w *world) noteStarts() {
	for _, x := range w.s.workers {
		if slices.ContainsFunc(x.engines, func(e *engine) bool { return e.startProgressing() || e.readsDisk() }) {
			w.started = w.now
		}
	}
	if slices.ContainsFunc(w.s.active, func(m *model) bool { return m.standby() != nil }) {
		w.started = w.now
	}
}

func (w *world) apply(c event.Command) {
	switch c := c.(type) {
	case event.SetEngineState:
		w.run(c)
	case event.Transition:
		if c.Code == "" || c.Detail == "" {
			w.violate("%s is %s for no reason", c.EngineName, c.Phase)
		}
		key := fmt.Sprint(c.Worker, c.EngineName)
		if from, known := w.phases[key]; known && from != phase.Stopped && c.Code != event.Adopted && !from.CanBecome(c.Phase) {
			w.violate("%s went from %s to %s", c.EngineName, from, c.Phase)
		}
		if w.phases == nil {
			w.phases = map[string]phase.Phase{}
		}
		w.phases[key] = c.Phase
		if w.logsReasons {
			w.logf("%s is %s (%s): %s%s", c.EngineName, c.Phase, c.Code, c.Detail, strings.TrimSuffix("; for "+c.ForModel, "; for "))
		}
	case event.RevisionTried:
		if w.models[c.Model].OnTrial {
			w.logf("> revision %s of %s: %s", c.Launch, c.Model, cmp.Or(c.Failure, "works"))
		}
	case event.Prefetch:
		w.logf("> prefetch %s on %d", c.Model, c.Worker)
	case event.DispatchRequest:
		w.logf("> send %d to %d", c.Request, c.Worker)
		switch r, on := w.clients[c.Request], w.workers[c.Worker]; {
		case r == nil || r.worker != 0:
			w.violate("request %d was sent twice, or after its end", c.Request)
		case on == nil || on.engines[c.Engine] == nil || on.engines[c.Engine].state != phase.Awake || on.engines[c.Engine].want != phase.Awake:
			w.violate("request %d was sent to worker %d, where %s is not awake", c.Request, c.Worker, r.model)
		default:
			r.worker, r.engine = c.Worker, c.Engine
		}
	case event.SetBuffering:
		r := w.clients[c.Request]
		if r.held = c.Enabled; r.paced {
			w.logf("> hold %d: %t", c.Request, c.Enabled)
		}
	case event.RejectRequest:
		w.logf("> refuse %d: %s; retry in %s", c.Request, c.Reason.Msg, c.RetryAfter.Round(time.Second))
		if w.clients[c.Request] == nil {
			w.violate("request %d was refused after its end", c.Request)
		}
		delete(w.clients, c.Request)
	case event.SetDesiredWorkers:
		w.logf("> need %d workers%s%s", c.Workers, strings.TrimSuffix(" of class "+c.Class, " of class "),
			strings.TrimSuffix(fmt.Sprintf(", and %d spare", c.Spare), ", and 0 spare"))
	case event.ReleaseWorker:
		w.logf("> release %d", c.Worker)
		w.pending = append(w.pending, change{w.now, event.EngineObserved{Worker: c.Worker}})
	}
}

// run begins a change of an engine.
func (w *world) run(c event.SetEngineState) {
	on := w.workers[c.Worker]
	if c.ReloadFrom != "" {
		if from := on.engines[c.ReloadFrom]; from == nil || w.busy(c.Worker, c.ReloadFrom) || from.Family != w.models[event.ModelOf(c.EngineName)].Family {
			w.violate("%s took the engine of %s, which is not an idle one of its family", c.EngineName, c.ReloadFrom)
			return
		}
		on.engines[c.EngineName], on.engines[c.ReloadFrom].truth = on.engines[c.ReloadFrom], w.models[event.ModelOf(c.EngineName)]
		delete(on.engines, c.ReloadFrom)
	}
	e := on.engines[c.EngineName]
	if e == nil || e.want == phase.Cold && e.state == phase.Cold {
		e = &testEngine{truth: w.models[event.ModelOf(c.EngineName)], state: phase.Cold, startLeft: w.models[event.ModelOf(c.EngineName)].start, hostMiB: processMiB,
			kvMiB: c.KVMiB, offloadMiB: c.OffloadMiB, at: slot{firstDevice: c.FirstDevice, gpuCount: c.DeviceCount}}
		on.engines[c.EngineName] = e
	} else if e.startLeft > 0 && e.want == phase.Awake {
		e.startLeft = max(e.ends.Sub(w.now), 1)
	}
	takes, verb := e.transfer, map[phase.State]string{phase.Awake: "wake", phase.Asleep: "sleep", phase.Cold: "stop"}[c.State]
	switch busy := w.busy(c.Worker, c.EngineName); {
	case c.State == phase.Cold:
		takes = 100 * time.Millisecond
	case c.ReloadFrom != "":
		takes, verb = 5*e.transfer, "reload "+c.ReloadFrom+" as"
	case c.State == phase.Awake && e.startLeft > 0:
		takes, verb = e.startLeft, "start"
	case c.State == phase.Asleep && e.startLeft > 0:
		takes, verb = 0, "suspend"
	case c.State == phase.Asleep && (busy != c.Busy || busy && !e.CanSleepMidRequest && !on.Fake):
		w.violate("%s cannot sleep on worker %d: busy is %t, and was said to be %t", c.EngineName, c.Worker, busy, c.Busy)
	case c.ToDisk && (busy || !e.CanRestOnDisk || e.state != phase.Awake):
		w.violate("%s cannot discard its weights on worker %d", c.EngineName, c.Worker)
	case c.ToDisk:
		e.onDisk, e.hostMiB, verb = true, processMiB, "discard"
	case e.onDisk:
		takes, verb = e.reload, "read"
	case c.State == phase.Asleep:
		if e.hostMiB = e.sleeperMiB; busy {
			verb = "pause"
		}
	}
	for name, other := range on.engines { // map order is irrelevant: any violation will do
		if moving := other.state != other.want && other.startLeft == 0 && (!other.onDisk || other.want != phase.Awake); moving && other != e && other.at.overlaps(e.at) && !on.Fake && e.startLeft == 0 &&
			other.want != phase.Cold && c.State != phase.Cold && other.want != c.State {
			w.violate("%s is to be %s on worker %d while %s is changing the other way", c.EngineName, c.State, c.Worker, name)
		}
	}
	where := ""
	if on.Devices > 1 {
		where = fmt.Sprintf(", GPUs %d-%d", c.FirstDevice, c.FirstDevice+c.DeviceCount-1)
	}
	w.logf("> %s %s on %d%s", verb, c.EngineName, c.Worker, where)
	e.want, e.ends = c.State, w.now.Add(takes)
	if c.State == phase.Awake {
		e.held = e.gpuMiB + e.kvMiB
		for i := range c.DeviceCount {
			w.checkGPU(on, slot{firstDevice: c.FirstDevice + i, gpuCount: 1})
		}
	}
	if verb == "start" {
		takes = e.start // A worker reports all parts of a suspended start together (worker/start.go).
	}
	w.cancel(c.Worker, c.EngineName)
	w.pending = append(w.pending, change{e.ends, event.EngineObserved{Worker: c.Worker, EngineName: c.EngineName, State: c.State, Took: takes}})
}

func (w *world) cancel(id event.WorkerID, model string) {
	w.pending = slices.DeleteFunc(w.pending, func(x change) bool { return x.Worker == id && x.EngineName == model })
}

func (w *world) busy(id event.WorkerID, model string) bool {
	for _, r := range w.clients { // map order is irrelevant: any will do
		if r.worker == id && r.engine == model {
			return true
		}
	}
	return false
}

// checkGPU is the rule that engines never need more memory than their GPU has.
func (w *world) checkGPU(on *testWorker, gpu slot) {
	sum, awake := int64(0), 0
	for _, e := range on.engines { // map order is irrelevant: sums
		if !e.at.overlaps(gpu) {
			continue
		}
		if sum += e.held; e.want == phase.Awake || e.state == phase.Awake {
			awake++
		}
	}
	if on.UsableGPUMiB > 0 && sum > on.UsableGPUMiB || on.UsableGPUMiB == 0 && awake > 1 {
		w.violate("worker %d is out of GPU memory: %d awake engines and the sleepers hold %d MiB of %d", on.ID, awake, sum, on.UsableGPUMiB)
	}
}

// wait lets time pass.
func (w *world) wait(d time.Duration) {
	end := w.now.Add(d)
	for steps := 0; w.err == nil; steps++ {
		if steps > 1000+int(d/time.Second)*10 {
			w.violate("the scheduler spins")
		}
		slices.SortStableFunc(w.pending, func(a, b change) int { return cmp.Compare(a.at, b.at) })
		if next := w.s.Next(); next != 0 && next <= end && (len(w.pending) == 0 || next < w.pending[0].at) {
			w.now = max(w.now, next)
			w.step(event.Tick{})
			continue
		}
		if len(w.pending) == 0 || w.pending[0].at > end {
			break
		}
		x := w.pending[0]
		w.pending, w.now = w.pending[1:], max(w.now, x.at)
		if on := w.workers[x.Worker]; on != nil && x.EngineName == "" {
			w.removeWorker(x.Worker)
		} else if on != nil {
			w.report(x.EngineObserved)
		}
	}
	w.now = end
}

// report completes a change, or makes an engine fail.
func (w *world) report(ev event.EngineObserved) {
	on := w.workers[ev.Worker]
	e := on.engines[ev.EngineName]
	switch e.state = ev.State; {
	case ev.State == phase.Cold:
		w.cancel(ev.Worker, ev.EngineName)
		delete(on.engines, ev.EngineName)
		e.held, e.hostMiB = 0, 0
	case ev.State == phase.Awake:
		e.startLeft, e.onDisk = 0, false
	case on.Fake:
		e.held, ev.Suspended = 0, e.startLeft > 0
	case e.startLeft > 0:
		e.held, ev.Suspended = e.loadedMiB, true
	default:
		e.held = e.residueMiB
	}
	ev.Abilities, ev.GPUMiB, ev.HostMiB = e.Abilities, e.held, e.hostMiB+e.offloadMiB
	ev.OffloadMiB, ev.OnDisk = e.offloadMiB, e.onDisk
	if ev.Failure != "" || ev.State == phase.Awake {
		w.logf("%s", strings.TrimSuffix(fmt.Sprintf("%s is %s on %d: %s", ev.EngineName, ev.State, ev.Worker, ev.Failure), ": "))
	}
	var lost []event.RequestID
	if ev.State == phase.Cold {
		lost = w.requestsOn(ev.Worker, ev.EngineName)
	}
	w.step(ev)
	w.lose(lost)
}

func (w *world) removeWorker(id event.WorkerID) {
	delete(w.workers, id)
	w.logf("worker %d is gone", id)
	lost := w.requestsOn(id, "")
	w.step(event.WorkerExited{Worker: id})
	w.lose(lost)
}

func (w *world) requestsOn(worker event.WorkerID, model string) (ids []event.RequestID) {
	for _, id := range slices.Sorted(maps.Keys(w.clients)) {
		if r := w.clients[id]; r.worker == worker && (model == "" || r.engine == model) {
			ids, r.worker, r.queued, r.held = append(ids, id), 0, w.now, false
		}
	}
	return ids
}

// lose ends the requests of a lost engine that had tokens, and queues the others again.
func (w *world) lose(ids []event.RequestID) {
	for _, id := range ids {
		if r := w.clients[id]; r.tokens > 0 {
			w.logf("request %d is cut", id)
			w.over(id)
		} else {
			w.logf("request %d is queued again", id)
			w.step(event.RequestArrived{Request: id, Model: r.model})
		}
	}
}

func (w *world) ask(id event.RequestID, model string, prompt int) {
	w.clients[id] = &client{model: model, queued: w.now}
	w.step(event.RequestArrived{Request: id, Model: model, PromptTokens: prompt})
}

func (w *world) over(id event.RequestID) {
	delete(w.clients, id)
	w.step(event.RequestFinished{Request: id})
}
