package endpoint

import (
	"cmp"
	"crypto/rand"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// applyReport turns a worker's report into events for the scheduler.
func (l *link) applyReport(r protocol.Report) {
	if l.e.workers[l.workerID()] != l {
		return
	}
	before, first := l.report, !l.known
	l.report, l.known = r, true
	if l.e.Reported != nil {
		l.e.Reported(l.Task, r.Engines)
	}
	var existing []schedule.Engine
	if first {
		existing = l.adoptEngines()
		if existing != nil {
			delete(l.e.hostMiB, l.Host) // That figure lacks what these engines hold.
		}
		l.e.outdated[l.Class] = r.Protocol < 2
		l.e.proven[l.Class] = max(l.e.proven[l.Class], l.workerID())
	}
	for _, status := range r.Engines { // This comes before any event, which may dispatch requests.
		if s := l.slots[status.Model]; s != nil && (s.port != status.Port || s.meter == nil) {
			s.port = status.Port
			s.instance = rand.Text()
			s.meter = &meter{next: l.conn.HTTP}
		}
	}
	if c := l.measureCapacity(); first || c != l.capacity {
		l.capacity = c
		l.announce(existing)
	}
	if first {
		l.sendWant() // The models may have changed while no server was connected.
	}
	for _, name := range slices.Sorted(maps.Keys(l.slots)) {
		if s := l.slots[name]; s != nil { // An earlier event may have handed it to another model.
			l.observe(s)
		}
	}
	for _, s := range r.Engines {
		if s.Stalled != statusOf(before, s.Model).Stalled {
			l.e.step(schedule.Stalled{Worker: l.workerID(), Model: s.Model, Stalled: s.Stalled})
		}
	}
	if !r.Leave.IsZero() && !r.Leave.Equal(before.Leave) {
		l.e.step(schedule.Leave{Worker: l.workerID(), By: work.TimeOf(r.Leave)})
	}
	for _, t := range l.e.tickets { // order: the iterations are independent
		if t.worker == l {
			t.deliver()
		}
	}
}

// applyUsage passes on the load of an engine, unless that is leaving its GPU.
func (l *link) applyUsage(u protocol.Usage) {
	if s := l.slots[u.Engine]; s != nil && s.State == schedule.Awake && l.e.workers[l.workerID()] == l {
		s.usage = u
		l.e.step(schedule.Usage{Worker: l.workerID(), Model: u.Engine, KV: u.KV, Waiting: u.Waiting})
	}
}

// announce tells the scheduler the worker's capacity, and which models it can run.
func (l *link) announce(existing []schedule.Engine) {
	c := l.capacity
	w := schedule.Worker{ID: l.workerID(), Class: l.Class, Host: l.Host, MemoryLimit: l.memoryLimit(), HostMiB: c.hostMiB, MachineMiB: c.machineMiB,
		Devices: len(l.Devices), DeviceMiB: c.deviceMiB, GPUMiB: c.gpuMiB, Fake: l.report.Freezes, Suspends: l.report.Protocol > 0, Engines: existing}
	if l.isDedicated() {
		w.Models = []string{}
		for _, name := range slices.Sorted(maps.Keys(l.e.models)) {
			if l.canRun(l.e.models[name]) {
				w.Models = append(w.Models, name)
			}
		}
	}
	l.e.step(w)
}

// adoptEngines takes what a worker already runs as its desired state.
func (l *link) adoptEngines() (all []schedule.Engine) {
	for _, status := range l.report.Engines {
		if status.State == schedule.Cold && status.Changes == "" {
			continue
		}
		s := l.newSlot(status.Model)
		s.State = cmp.Or(status.Changes, status.State)
		s.KVMiB = status.KVMiB
		s.observed = l.event(status)
		s.Placement, s.OffloadMiB = status.Placement, status.OffloadMiB
		if origin := l.e.models[status.StartedAs]; origin != nil {
			s.Key = origin.Key
		}
		all = append(all, s.observed)
	}
	return all
}

// observe tells the scheduler an engine's state, once the worker has acted on the last command for it.
func (l *link) observe(s *slot) {
	status := statusOf(l.report, s.Model)
	if status.Port != 0 && status.Asked >= s.Asked && s.Asked != 0 {
		s.From = "" // The engine has been taken over, and a later restart must not take another.
	}
	current := s.Asked != 0 && l.report.Revision >= s.Asked
	stale := l.report.Protocol > 0 && status.Why != "" && status.Asked < s.Asked && s.State == schedule.Awake
	ev := l.event(status)
	if !current || stale || status.Changes != "" || ev == s.observed && ev.State != schedule.Cold {
		return
	}
	if ev.State == schedule.Cold && ev.Why == "" && s.State == schedule.Awake && cmp.Or(s.observed.State, schedule.Cold) == schedule.Cold {
		return // Its start has not begun.
	}
	s.observed = ev
	model := schedule.ModelOf(s.Model)
	switch {
	case ev.Why != "" && s.State != schedule.Cold:
		l.e.failures[model] = ev.Why
	case ev.State == schedule.Awake:
		delete(l.e.failures, model)
		if m := l.e.models[model]; m != nil && m.Memory.Sizable && m.Memory.WeightsMiB == 0 && l.e.Downloaded != nil {
			l.e.Downloaded(m.Name)
		}
	}
	if ev.State == schedule.Cold && (ev.Why != "" || s.State != schedule.Awake) {
		delete(l.slots, s.Model)
		l.e.dirty[l] = true
	}
	l.e.step(ev)
	l.reportLesson(ev)
	if ev.State == schedule.Cold {
		l.e.requeue(l, s.Model)
	}
}

// event converts a status. A worker of the first protocol reports no abilities.
func (l *link) event(s protocol.Status) schedule.Engine {
	ev := schedule.Engine{Worker: l.workerID(), Model: s.Model, State: s.State, Changes: s.Changes, Took: s.Took, Suspended: s.Suspended, Device: s.Device, OffloadMiB: s.OffloadMiB,
		Abilities: schedule.Abilities{Sleeps: s.Sleeps, Pauses: s.Pauses, Reloads: s.Reloads, RoundsPinned: s.RoundsPinned},
		GPUMiB:    s.GPUMiB, HostMiB: s.HostMiB, KVMiB: s.KVMiB, Why: s.Why, Permanent: s.Permanent, OutOfMemory: s.OutOfMemory, NeedKVMiB: s.NeedKVMiB}
	if m := l.e.models[s.Model]; l.report.Protocol == 0 && m != nil {
		ev.Sleeps = m.Memory.Sleeps
	}
	return ev
}

// statusOf returns the status of an engine. One that is not reported is cold.
func statusOf(r protocol.Report, model string) protocol.Status {
	for _, s := range r.Engines {
		if s.Model == model {
			return s
		}
	}
	return protocol.Status{Model: model, State: schedule.Cold}
}

// capacity is the memory that a worker's engines may book.
type capacity struct{ deviceMiB, gpuMiB, hostMiB, machineMiB int64 }

func (l *link) measureCapacity() capacity {
	r := l.report
	c := capacity{deviceMiB: cmp.Or(l.DeviceMiB, r.GPUMiB), machineMiB: l.e.machineCapacity(l)}
	c.hostMiB = cmp.Or(l.e.HostMiB, min(c.machineMiB, r.HostMiB), r.HostMiB)
	switch {
	case r.Protocol == 0: // It cannot size engines, so one is awake at a time.
	case r.Freezes:
		c.gpuMiB = cost.Usable(l.SliceMiB)
	case r.GPUMiB > 0: // On a shared GPU the driver also reports the neighbours' free memory.
		c.gpuMiB = cost.Usable(min(r.GPUMiB, cmp.Or(l.SliceMiB, r.GPUMiB)))
	}
	return c
}

// memoryLimit is equal for the workers that share a limit on host memory.
func (l *link) memoryLimit() string {
	if l.e.HostMiB > 0 {
		return l.Host
	}
	return l.Host + " " + l.report.MemoryLimit
}

// machineCapacity is the memory that engines may use on a worker's machine: what is available plus what they
// hold already. An engine that is changing state holds more than it has reported, so the last figure
// stands until none is. 0 means unknown.
func (e *Endpoint) machineCapacity(l *link) int64 {
	sum := l.report.HostFreeMiB
	if sum == 0 {
		return 0
	}
	for _, other := range e.workers { // order: a sum
		for _, s := range other.report.Engines {
			if other.Host != l.Host {
				break
			}
			if s.Changes != "" {
				return e.hostMiB[l.Host]
			}
			sum += s.HostMiB
		}
	}
	e.hostMiB[l.Host] = sum
	return sum
}
