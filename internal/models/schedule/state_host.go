package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/schedule/ledger"
)

// hostMemoryLedger accounts for the host memory of the workers that share one limit.
//
// There are two levels of ledgers, both of this type. For example, two worker pods on one Kubernetes node each have a
// ledger for the pod's memory limit, and both point to one machine ledger for the node's memory. An engine must fit in
// both.
type hostMemoryLedger struct {
	ledger.Ledger
	capacityMiB int64
	workers     []*worker
	machine     *hostMemoryLedger // the ledger of all workers on its machine; nil in that ledger itself

	// In the ledger of a machine, these are the moving averages of its wakes from disk, by loader.
	reloadPerGiB, fastReloadPerGiB time.Duration
	reloadedAt                     work.Time // when the last of them ended
}

// sharesMachine reports whether workers with other limits use the same machine. Pods' limits may add up to more than it
// has.
func (h *hostMemoryLedger) sharesMachine() bool {
	return h.machine != nil && h.machine.capacityMiB > 0 && len(h.machine.workers) > len(h.workers)
}

// engines yields the engines of all workers in the ledger.
func (h *hostMemoryLedger) engines(yield func(*engine) bool) {
	for _, w := range h.workers {
		for _, e := range w.engines {
			if !yield(e) {
				return
			}
		}
	}
}

// freeMiB returns the host memory that is free now, and what will be free once stopping engines have exited.
func (h *hostMemoryLedger) freeMiB() (freeNow, freeSoon int64) {
	freeNow, freeSoon = h.Free(h.capacityMiB)
	if h.sharesMachine() {
		machineNow, machineSoon := h.machine.freeMiB()
		return min(freeNow, machineNow), min(freeSoon, machineSoon)
	}
	return freeNow, freeSoon
}

// freeMiBIfAllAsleep is the host memory that is left if every engine that can sleep does.
func (h *hostMemoryLedger) freeMiBIfAllAsleep() int64 {
	spare := h.capacityMiB
	for e := range h.engines {
		// Until an engine has started, rely on whether its model is expected to be able to sleep.
		if e.CanSleep || !e.Started() && e.model.Memory.CanSleep {
			spare -= e.sleepHostMiB()
		} else {
			spare -= e.host.MiB()
		}
	}
	if h.sharesMachine() {
		return min(spare, h.machine.freeMiBIfAllAsleep())
	}
	return spare
}

// keepPriority ranks engines for eviction, lowest first, by how often their model is requested. An engine ranks far
// lower if it will get no more requests, or if its model has another replica that has started.
func (e *engine) keepPriority(now work.Time) float64 {
	priority := e.model.Recent(now) + e.model.Popularity(now)/popularityDivisor // above 0, so that the division below always lowers it
	if !e.usable() || e.model.hasEngine(func(x *engine) bool { return x != e && x.usable() && x.Started() }) {
		priority /= 1e6
	}
	return priority
}

// evictable reports whether an engine can be stopped without failing or delaying a request.
func (e *engine) evictable() bool {
	return e.Settled() && !e.neededAwake() && !e.neededByWaitingModel
}

// evictions chooses eligible engines to stop so that mib of host memory will be free, and reports whether they suffice.
// The memory of engines that are already stopping counts as free.
func (h *hostMemoryLedger) evictions(mib int64, now work.Time, eligible func(*engine) bool) ([]*engine, bool) {
	_, free := h.freeMiB()
	// free is negative on an overcommitted host. Asking for 0 then evicts until the host is within its limit.
	if mib <= max(free, 0) && (mib > 0 || free >= 0) {
		return nil, true
	}
	var forOwnLimit []*engine
	if h.sharesMachine() {
		if _, machineFree := h.machine.freeMiB(); machineFree == free {
			// The machine is tighter, but this ledger may be short too, and only its own engines help with that.
			alone := hostMemoryLedger{Ledger: h.Ledger, capacityMiB: h.capacityMiB, workers: h.workers}
			var enough bool
			if forOwnLimit, enough = alone.evictions(mib, now, eligible); !enough {
				return forOwnLimit, false
			}
			h = h.machine // For the rest, any of the machine's engines will do.
		}
	}

	var all []*engine
	for e := range h.engines {
		if e.evictable() && eligible(e) && !slices.Contains(forOwnLimit, e) {
			all = append(all, e)
		}
	}
	slices.SortStableFunc(all, func(a, b *engine) int { return cmp.Compare(a.keepPriority(now), b.keepPriority(now)) })
	all = slices.Concat(forOwnLimit, all)
	for i, e := range all {
		free += e.host.MiB()
		if free >= mib {
			return all[:i+1], true
		}
	}
	return all, false
}

// hostMemoryResult is the outcome of asking for host memory.
type hostMemoryResult int

const (
	hostMemoryAvailable  hostMemoryResult = iota
	hostMemoryBeingFreed                  // it will be free when some engines have stopped
	hostMemoryFull
)

// obtainHostMemory stops eligible engines until mib of host memory is free for another.
func (s *Scheduler) obtainHostMemory(needy *engine, mib int64, eligible func(*engine) bool) hostMemoryResult {
	h := needy.worker.hostMemory
	free, _ := h.freeMiB()
	if mib <= max(free, 0) {
		return hostMemoryAvailable
	}
	victims, enough := h.evictions(mib, s.now, eligible)
	if !enough {
		return hostMemoryFull
	}
	for _, e := range victims {
		s.stop(e, event.Because(event.HostMemory, "%d MiB of host memory were needed, and %d were free", mib, free).InFavourOf(needy.model.Name))
	}
	return hostMemoryBeingFreed
}

// relieveHostMemory stops sleeping engines on hosts that are overcommitted, because an engine turned out larger than estimated
// or other programs took memory.
func (s *Scheduler) relieveHostMemory() {
	for _, w := range s.workers {
		if w.hostMemory.workers[0] != w { // Visit each ledger only once.
			continue
		}
		victims, _ := w.hostMemory.evictions(0, s.now, func(e *engine) bool { return e.State() == phase.Asleep })
		for _, e := range victims {
			s.stop(e, event.Because(event.HostMemory, "the engines exceed the %d MiB of their host", w.hostMemory.capacityMiB))
		}
	}
}
