package schedule

import (
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// Placement chooses the GPUs (the slot) for a new engine. It uses two load estimates per replica: dutyCycle is the
// share of the time for which it must be awake, and meanInFlight is its mean number of concurrent requests. An engine's
// footprints are its memory per GPU with the smallest KV cache, and with the one that its load needs.

// staysOnGPUs reports whether the engine is to stay on its GPUs: it is usable, and no other engine is taking over from
// it. A successor whose desired state is Cold (stopped) does not count.
func (e *engine) staysOnGPUs() bool {
	return e.usable() && (e.successor == nil || e.successor.Desired() == Cold)
}

// readyAndResident reports whether the engine has completed its start and is to stay on its GPUs.
func (e *engine) readyAndResident() bool { return e.Started() && e.staysOnGPUs() }

// neighbours returns the other models' engines that stay on one of an engine's GPUs. The list is valid until the next
// call.
func (e *engine) neighbours(d *device) []*engine {
	d.scratch = d.scratch[:0]
	for _, x := range d.engines {
		if x.model.service != e.model.service && x.staysOnGPUs() {
			d.scratch = append(d.scratch, x)
		}
	}
	return d.scratch
}

// contentionSensitivity is how much a replica suffers from sharing a GPU. It is the duty cycle, plus a term that keeps
// growing with concurrency once the replica is always busy, since a pause or a busy neighbour stalls all its streams.
//
// For example, a duty cycle of 1 with two requests in flight beyond alwaysBusyInFlight gives 1 + 3×2 = 7.
func (m *model) contentionSensitivity() float64 {
	return m.DutyCycle() + concurrencyWeight*max(m.InFlight()-alwaysBusyInFlight, 0)
}

// pressure measures a worker's load, as the total contentionSensitivity of the engines that stay on its GPUs.
func (w *worker) pressure() (sum float64) {
	for _, e := range w.engines {
		if e.staysOnGPUs() {
			sum += e.model.contentionSensitivity()
		}
	}
	return sum
}

// wakeHeadroom returns the memory that a GPU has free with an engine and its neighbours asleep, and how much of it they
// need to be awake together. mustStop reports that one of them cannot wake at all unless another is stopped.
func (e *engine) wakeHeadroom(neighbours []*engine) (room, needed int64, mustStop bool) {
	var largest int64
	room = e.worker.capacity()
	for _, x := range append(neighbours, e) {
		minMiB, neededMiB := x.footprints()
		room -= x.asleepMiB
		needed += neededMiB - x.asleepMiB
		largest = max(largest, minMiB-x.asleepMiB)
	}
	return room, needed, largest > room
}

// interference scores how much an engine and its neighbours hinder each other: the share of time in which each
// neighbour is active, weighted by the cost. Any two engines compete for compute. They also force each other to sleep,
// more often the more GPU memory they need together.
func (e *engine) interference() (sum float64) {
	m := e.model
	if m.FilesOn != nil && e.Phase() == phase.Planned && !slices.Contains(m.FilesOn, e.worker.Host) {
		sum = tolerableInterference / 2 // It would have to download them first.
	}
	_, size := e.footprints()
	// An engine that is only planned could not sleep if its host lacks the memory for its
	// weights. That applies only to the model's first engine on the host.
	hostFull := e.Phase() == phase.Planned &&
		m.Memory.CanSleep && !e.mayRestOnDisk() && e.worker.hostMemory.freeMiBIfAllAsleep() < m.Memory.WeightsMiB &&
		!m.hasEngine(func(x *engine) bool { return x.worker.hostMemory == e.worker.hostMemory })

	for _, d := range e.devices() {
		others := e.neighbours(d)
		headroom, needed, mustStop := e.wakeHeadroom(others)
		for _, x := range others {
			_, otherSize := x.footprints()
			// pairShare is the share of the headroom that the two need to be awake together.
			pairShare := float64(size-e.asleepMiB+otherSize-x.asleepMiB) / float64(max(headroom, 1))
			conflict := memoryWeight * pairShare * pairShare
			if pairShare > 1 {
				conflict = exclusiveWeight
			}
			if needed <= headroom {
				conflict *= awakeWeight
			} else if mustStop || hostFull {
				conflict = coldWeight
			}
			if x.gpuCount != e.gpuCount {
				conflict *= widthWeight
			}
			mutualExposure := m.contentionSensitivity()*x.model.DutyCycle() + x.model.contentionSensitivity()*m.DutyCycle()
			sum += (computeWeight + conflict) * mutualExposure / float64(min(e.gpuCount, x.gpuCount))
		}
	}

	if c := e.worker.class; c != m.class && !e.worker.isPackingTarget(m.class) {
		// Penalise borrowing another class's worker, because that class's cold models will need it.
		sum += 2 * m.DutyCycle() * c.coldModelsDutyCycle * memoryWeight * widthWeight / float64(len(c.workers))
	}
	// Divide out the engine's own load, so that one threshold suits both busy and quiet models.
	return sum / (m.DutyCycle() + m.contentionSensitivity())
}

// missesSLO reports whether more than the given share of recent requests on one of the slot's GPUs missed an SLO.
// One miss beyond that share is tolerated.
func (sl slot) missesSLO(now work.Time, share float64) bool {
	return slices.ContainsFunc(sl.devices(), func(d *device) bool { return d.sloMisses.Recent(now) > 1+share*d.requests.Recent(now) })
}

// overcrowded reports whether an engine and its neighbours would be served better on separate GPUs. That is so if
// a neighbour's model is in use, and one of these holds:
//   - too many requests miss their SLOs;
//   - one of the engines cannot wake unless another is stopped;
//   - one of the engines is always busy.
func (e *engine) overcrowded(now work.Time) bool {
	return slices.ContainsFunc(e.devices(), func(d *device) bool {
		others := e.neighbours(d)
		if !slices.ContainsFunc(others, func(x *engine) bool { return x.model.inUse(now) }) {
			return false
		}
		_, _, mustStop := e.wakeHeadroom(others)
		return e.missesSLO(now, maxMissRate) || mustStop ||
			slices.ContainsFunc(append(others, e), func(x *engine) bool { return x.model.InFlight() > alwaysBusyInFlight })
	})
}

// interferesLittle reports whether a further replica would take little from other models.
func (e *engine) interferesLittle(now work.Time) bool {
	return e.interference() < tolerableInterference && !e.overcrowded(now)
}

// coldStartCandidates returns the candidate new engines for a waiting model. Moving an engine later is expensive, so
// for a limited time it leaves out GPUs with high interference, and waits for better ones.
func (s *Scheduler) coldStartCandidates(waiting waitingModel) (all []*engine) {
	m, minInterference := waiting.model, math.Inf(1)
	s.shortlist(m, func(gpus slot) bool {
		e := defaultEngine(gpus, m)
		suits := !m.runsOn(gpus, nil) && !e.blockedByPinned() && (!waiting.extraReplica || e.interferesLittle(s.now))
		if suits {
			all = append(all, e)
			minInterference = min(minInterference, e.interference())
		}
		return suits
	})
	s.scoredSlots += len(all)
	if len(all) == 0 {
		return nil
	}

	start := m.timesOn(all[0].worker).Start
	// Offer only the slots that are nearly the best, until the model is overdue by three start times.
	return slices.DeleteFunc(all, func(e *engine) bool {
		return e.interference() > minInterference+nearlyBestInterference && !s.dueOrSetTimer(waiting.due.Add(bestSlotPatience*start))
	})
}

// isPackingTarget reports whether the models of another class, the borrower, should be packed onto w. A class is a set
// of interchangeable workers. There is a target only if the borrower has no workers and cannot get any, and w's class has
// more than two. The target is that class's worker on the host with the most workers, because the borrower's models need
// less host memory than multi-GPU models do.
func (w *worker) isPackingTarget(borrower *class) bool {
	all := w.class.workers
	return len(all) > 2 && len(borrower.workers) == 0 && borrower.awaitingGPUsSince != 0 &&
		w == slices.MaxFunc(all, func(a, b *worker) int { return len(a.hostMemory.workers) - len(b.hostMemory.workers) })
}
