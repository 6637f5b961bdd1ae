package schedule

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This file is the only way from the policies to an engine's phase and to the ledgers.

// transition moves an engine to a phase.
func (s *Scheduler) transition(e *engine, to phase.Phase, why event.Reason) {
	e.Enter(s.now, to)
	e.reason = why
	e.notePinChanged()
	e.endDrain() // Otherwise a slow wake could end with its time slice over, and serve nobody.
	e.book(e.gpu.MiB(), e.host.MiB())
	s.emit(event.Transition{Worker: e.worker.ID, EngineName: e.name, Phase: to, Reason: why})
}

// book sets the memory that an engine holds. Its phase decides how much of that it will keep.
func (e *engine) book(gpuMiB, hostMiB int64) {
	e.gpu.Set(gpuMiB, gpuMiB)
	e.host.Set(hostMiB, hostMiB)
	if e.Desired() == phase.Cold {
		e.gpu.Set(gpuMiB, 0)
		e.host.Set(hostMiB, 0)
	} else if e.Desired() == phase.Asleep && !e.Settled() {
		e.gpu.Set(gpuMiB, e.afterSleepMiB())
	}
}

// retire makes an engine finish its requests and then stop. The first reason counts.
func (e *engine) retire(why event.Reason) {
	e.retirement = cmp.Or(e.retirement, why)
	e.notePinChanged()
}

func (e *engine) notePinChanged() {
	if e.model.Pinned {
		e.worker.class.pool.invalidatePins()
	}
}

// register adds a new engine to its GPUs, its worker and its model, so that its memory is accounted for.
func (e *engine) register() {
	e.name = cmp.Or(e.name, e.worker.unusedEngineName(e.model))
	e.book(0, e.startHostMiB())
	e.host.Join(&e.worker.hostMemory.Ledger)
	e.host.Join(&e.worker.hostMemory.machine.Ledger)
	for _, d := range e.devices() {
		e.gpu.Join(&d.Ledger)
		d.engines = append(d.engines, e)
	}
	e.worker.engines = append(e.worker.engines, e)
	e.model.engines = append(e.model.engines, e)
}

// removeEngine forgets an engine that has no process. The caller of Step reports what becomes of its
// requests.
func (s *Scheduler) removeEngine(e *engine, why event.Reason) {
	w := e.worker
	w.engines, e.model.engines = without(w.engines, e), without(e.model.engines, e)
	for _, d := range e.devices() {
		d.engines = without(d.engines, e)
	}
	for _, r := range e.requests {
		r.engine = nil
	}
	w.inFlight -= len(e.requests)
	e.requests = nil
	if e.Desired() == phase.Cold { // It was stopping for a reason of its own.
		why = e.reason
	}
	s.transition(e, phase.Stopped, why)
	e.book(0, 0)
	s.endMove(e.arrival, abandoned)
}

// command tells the worker to begin a phase of an engine. reloadFrom names the engine whose process it takes over by
// reloading weights, or is empty.
func (s *Scheduler) command(e *engine, to phase.Phase, why event.Reason, reloadFrom string) {
	e.worker.advanceBusySeconds(s.now)
	s.transition(e, to, why)
	e.admissionLimit = 0
	s.dueOrSetTimer(e.changeDeadline()) // Only sets the timer, in case the worker does not report in time.
	s.emit(event.SetEngineState{
		Worker:      e.worker.ID,
		EngineName:  e.name,
		State:       e.Desired(),
		Busy:        !e.idle(),
		ToDisk:      to == phase.Discarding,
		ReloadFrom:  reloadFrom,
		FirstDevice: e.firstDevice,
		DeviceCount: e.gpuCount,
		GPUMiB:      e.awakeMiB,
		KVMiB:       e.kvMiB,
		OffloadMiB:  e.offloadMiB,
	})
}

// wake starts, resumes or wakes an engine. The memory must be free.
// If m is another model of its family, the engine loads that model's weights.
func (s *Scheduler) wake(e *engine, m *model, why event.Reason) {
	to, reloadFrom := e.Toward(phase.Awake), ""
	if e.Phase() == phase.Suspended {
		e.lastSuspension = max(s.now.Sub(e.Since()), time.Second)
	}
	if e.model.current != m.current {
		to, reloadFrom = phase.Reloading, e.name
		s.transition(e, phase.Stopped, event.Because(event.GPUMemory, "its idle engine loads other weights").InFavourOf(m.Name))
		e.model.engines, m.engines = without(e.model.engines, e), append(m.engines, e)
		e.model, e.arrival, e.departure = m, nil, nil
		e.name = e.worker.unusedEngineName(m)
	}
	e.book(max(e.gpu.MiB(), e.awakeFootprint()), e.host.MiB())
	m.releaseSlot()
	m.prefetchedOn = nil
	m.recalledToMiB, m.recalledOn = 0, slot{}
	s.command(e, to, why, reloadFrom)
}

// sleep takes an engine off the GPU, or suspends its start. The host memory must be free, unless it sleeps to disk.
func (s *Scheduler) sleep(e *engine, why event.Reason) {
	if e.Started() && e.idle() && e.sleepsToDisk() {
		s.command(e, phase.Discarding, why, "")
		return
	}
	if e.Started() {
		e.book(e.gpu.MiB(), e.sleepHostMiB())
		for _, r := range e.requests {
			r.timeSlicesWithoutToken++
			if r.lastToken > e.Since() { // It got a token since the engine woke.
				r.timeSlicesWithoutToken = 0
			}
		}
	} else {
		e.startElapsed += s.now.Sub(e.Since())
		if e.startProgressing() {
			e.worker.startProgressAt = s.now
		}
	}
	s.command(e, e.Toward(phase.Asleep), why, "")
}

func (s *Scheduler) stop(e *engine, why event.Reason) {
	if e.Desired() != phase.Cold {
		s.command(e, phase.Stopping, why, "")
	}
}

// stopRetired stops retired engines that have finished their requests. It also stops the starts on a worker that is
// leaving, which would never serve, and whose memory its paused requests may need.
func (s *Scheduler) stopRetired() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			startsOnLeavingWorker := !e.Started() && (w.exit.phase == draining || w.exit.phase == preempted)
			// An engine of the current revision need not stand by, since it could be started again.
			m := e.model.current
			standsBy := m.standby() == e && e.model != m && s.accepts(w, m)
			if (e.retired() && !standsBy || startsOnLeavingWorker) && e.idle() {
				s.stop(e, cmp.Or(e.retirement, w.exit.reason))
			}
		}
	}
}
