package schedule

import (
	"cmp"
	"slices"
	"time"
)

// These limits keep a step short on a cluster. Two servers never reach them.

// shortlist returns the slots that are worth scoring for a new engine of a model. Among many workers, those are the
// reserved one, those of its engines, the least loaded that no other model waits for, and some that have its files.
func (s *Scheduler) shortlist(m *model, suits func(slot) bool) (all []slot) {
	workers, many := s.workers, len(s.workers) > maxCandidateSlots
	if m.home != nil && s.accepts(m.home, m) {
		workers = []*worker{m.home}
	}
	if many {
		workers = s.workersByLoad()
		all = append(all, m.reservedSlot)
		for _, e := range m.engines {
			all = append(all, e.slot)
		}
		all = slices.DeleteFunc(all, func(gpus slot) bool { return gpus.worker == nil || !s.accepts(gpus.worker, m) || !suits(gpus) })
	}
	limit := len(all) + maxCandidateSlots
	for _, w := range workers {
		wanted := !many || len(all) < limit || len(all) < 2*limit && slices.Contains(m.FilesOn, w.Host)
		if wanted && s.accepts(w, m) {
			all = append(all, slices.DeleteFunc(w.slots(m.class), func(gpus slot) bool { return many && gpus.contended() || !suits(gpus) })...)
		}
	}
	return all
}

// workersByLoad sorts the workers at most once in a cycle.
func (s *workerSet) workersByLoad() []*worker {
	if s.byLoad == nil {
		for _, w := range s.workers {
			w.sortKey = (w.pressure() + startPressure*float64(count(w.engines, (*engine).startProgressing))) / float64(len(w.devices))
		}
		s.byLoad = slices.SortedStableFunc(slices.Values(s.workers), func(a, b *worker) int { return cmp.Compare(a.sortKey, b.sortKey) })
	}
	return s.byLoad
}

// cycleInterval is the least time between two cycles. A cycle visits every engine, so on a cluster one serves all the
// events of this interval.
func (s *workerSet) cycleInterval() time.Duration {
	return min(time.Duration(max(len(s.workers)-maxCandidateSlots, 0))*cycleTimePerWorker, ReportEvery)
}

// backgroundModels returns the models whose turn it is in a background round. Those that lack a replica never wait.
func (s *Scheduler) backgroundModels() (all []*model) {
	s.backgroundRounds++
	turns := len(s.sortedModels)/maxBackgroundModels*2 + 1
	for i, m := range s.sortedModels {
		if (i+s.backgroundRounds)%turns == 0 || m.MaxReplicas > 1 && m.wantsReplica() {
			all = append(all, m)
		}
	}
	return all
}
