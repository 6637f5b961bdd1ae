package schedule

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// HostShortage is a limit on host memory under which some model cannot keep its copy.
type HostShortage struct {
	Worker    event.WorkerID // the first of those under that limit
	WantedMiB int64          // for the process and the copy of every model
}

// HostShortages returns the limits that are too low. It changes nothing.
func (s *Scheduler) HostShortages() (all []HostShortage) {
	for _, w := range s.workers {
		h := w.hostMemory
		if h.workers[0] != w || w.Fake { // Visit each ledger only once.
			continue
		}
		wantedMiB, hasStopped := s.coldModelsMiB(h)
		restsOnDisk := false
		for e := range h.engines {
			if e.CanSleep || !e.Started() && e.model.Memory.CanSleep {
				wantedMiB += e.sleepHostMiB()
			} else {
				wantedMiB += e.host.MiB()
			}
			restsOnDisk = restsOnDisk || (e.deniedCopy || e.onDisk()) && !e.fitsBesideAll()
		}
		if wantedMiB > h.capacityMiB && (restsOnDisk || hasStopped) {
			all = append(all, HostShortage{w.ID, wantedMiB})
		}
	}
	return all
}

// coldModelsMiB returns a ledger's share of the host memory that the models without an engine would need to sleep, and
// whether one of those has had an engine. Where sleepers were stopped for their GPU memory, more RAM would not keep them.
func (s *Scheduler) coldModelsMiB(h *hostMemoryLedger) (mib int64, hasStopped bool) {
	for _, m := range s.sortedModels {
		if len(m.engines) > 0 || m.unloaded || !m.Memory.CanSleep || m.class.evictedSleepers > 0 {
			continue
		}
		if here := count(m.class.workers, func(w *worker) bool { return slices.Contains(h.workers, w) }); here > 0 {
			asleepMiB := cmp.Or(m.asleepHostMiB, cmp.Or(m.processMiB, m.Memory.ProcessMiB())+m.Memory.WeightsMiB)
			asleepMiB = max(asleepMiB, m.Memory.ProcessMiB()) // allotCopies keeps that much for it.
			mib += asleepMiB * int64(here) / int64(len(m.class.workers))
			hasStopped = hasStopped || m.processMiB > 0
		}
	}
	return mib, hasStopped
}
