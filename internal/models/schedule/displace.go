package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// claim is a class's attempt to get the GPUs of other workers, when the pool has none. Narrower workers merge into one
// of the class, on which their models run too. Only workers of different images take turns.
type claim struct {
	class   *class
	ceiling map[*class]int // Other classes may not grow meanwhile, or they would take the GPUs back.
	victims []*worker      // on one host, in the order in which they are drained
	freed   work.Time      // when the last one was gone
}

func (c *claim) freezes(other *class) bool { return other != c.class && other.Pool == c.class.Pool }

const (
	blockedGrace = 2 * time.Second  // The pool gets this long to find a GPU before workers are drained.
	grantWait    = 10 * time.Second // It gets this long to hand over the freed GPUs.
	minTenure    = 5 * time.Second  // A busy worker serves at least this long, plus as long as it took to start.
	startTenure  = 2 * time.Minute  // It may spend this long on its first start, doubled each time it was cut short.
)

// displace advances the present claim, or opens one. Victims are drained one at a time, since the pool may have some of
// the GPUs already.
func (s *Scheduler) displace() {
	if c := s.claim; c != nil && (c.class.blocked == 0 || s.minSlots(c.class) == 0) {
		if len(c.victims) > 0 {
			c.victims[0].draining = false
			s.reached(s.now + 1)
		}
		c.class.failedClaims, s.claim = 0, nil
	}
	if s.claim == nil && !s.openClaim() {
		return
	}
	c := s.claim
	for _, w := range s.workers {
		if w.stays() && c.freezes(w.class) && w.class.size() > c.ceiling[w.class] && w == w.class.workers[len(w.class.workers)-1] {
			w.draining = true // It was granted before its request could be withdrawn.
		}
	}
	for len(c.victims) > 0 && s.worker(c.victims[0].ID) == nil {
		c.victims, c.freed = c.victims[1:], s.now
	}
	if len(c.victims) > 0 {
		if c.victims[0].stays() && s.reached(c.freed.Add(blockedGrace)) {
			s.drain(c.victims[0])
		}
	} else if s.reached(c.freed.Add(grantWait)) { // Tasks took the GPUs, or they were of no use.
		c.class.retry = s.now.Add(grantWait << min(c.class.failedClaims, 5))
		c.class.failedClaims, s.claim = c.class.failedClaims+1, nil
		s.reached(c.class.retry)
	}
}

// openClaim opens one for the class that has been blocked longest.
func (s *Scheduler) openClaim() bool {
	for _, c := range s.classes {
		if c.blocked == 0 || c.backlog == 0 || !s.reached(max(c.blocked.Add(blockedGrace), c.retry)) || s.claim != nil && s.claim.class.blocked <= c.blocked {
			continue
		}
		if victims := s.chooseWorkers(c); victims != nil {
			s.claim = &claim{class: c, victims: victims, ceiling: map[*class]int{}}
			for _, other := range s.classes {
				s.claim.ceiling[other] = other.size()
			}
		}
	}
	return s.claim != nil
}

// chooseWorkers picks the workers of one host whose loss costs least, or nil. A class that has no place for some demand
// may take any that has had its turn. One that is merely slow takes no engine in use, unless the GPUs stay that engine's
// too and the class misses many of its SLOs.
func (s *Scheduler) chooseWorkers(c *class) (best []*worker) {
	lacksMemory := c.lacksHostMemory(s.now)
	all := slices.DeleteFunc(slices.Clone(s.workers), func(w *worker) bool {
		if w.class.Pool != c.Pool || !w.stays() || c.uses(w) && (w.Models == nil || !c.starved) {
			return true
		}
		failing := lacksMemory || slices.ContainsFunc(c.workers, func(x *worker) bool { return x.whole().missing(s.now, 0.1) && x.pressure() > 2*w.pressure() })
		if slices.Contains(w.class.guestOf, c.Name) && (c.starved || failing && c.width() > w.class.width()) {
			return false
		}
		return w.hasPinned() || !s.hadTurn(w) || !c.starved && (w.busy() || slices.ContainsFunc(w.engines, indispensable(s.now)))
	})
	slices.SortStableFunc(all, func(a, b *worker) int {
		return cmp.Or(trueFirst(a.class.size() > 1, b.class.size() > 1), trueFirst(!a.busy(), !b.busy()), cmp.Compare(a.pressure(), b.pressure()))
	})
	milli, onHost := map[string]int{}, map[string][]*worker{}
	for _, w := range all {
		milli[w.Host] += w.class.Milli
		onHost[w.Host] = append(onHost[w.Host], w)
		if milli[w.Host] >= c.Milli {
			return onHost[w.Host]
		}
		if c.starved && (len(best) == 0 || milli[w.Host] >= milli[best[0].Host]) {
			best = onHost[w.Host]
		}
	}
	return best
}

// hadTurn reports whether a worker has served long enough to pay for its start.
func (s *Scheduler) hadTurn(w *worker) bool {
	switch {
	case !w.busy():
		return true
	case w.firstServed == 0:
		return s.reached(w.joined.Add(startTenure << min(w.class.abortedStarts, 4)))
	}
	return s.reached(w.firstServed.Add(minTenure + min(w.firstServed.Sub(w.joined), slowStart)))
}

// drain makes a worker finish its requests, after which scale releases it.
func (s *Scheduler) drain(w *worker) {
	c := w.class
	c.abortedStarts++
	if w.firstServed != 0 {
		c.abortedStarts = 0
	}
	s.retireWorker(w)
	s.claim.ceiling[c] = c.size()
}

// lacksHostMemory reports whether a class's models in use cannot all sleep on the hosts of its workers.
func (c *class) lacksHostMemory(now work.Time) bool {
	var hosts []*host
	var missing int64
	for _, m := range c.models {
		if m.inUse(now) {
			missing += m.Memory.WeightsMiB + m.Memory.ProcessMiB()
		}
	}
	for _, w := range c.workers {
		if !slices.Contains(hosts, w.host) {
			hosts = append(hosts, w.host)
			missing = missing - w.host.capacityMiB
		}
	}
	return missing > 0 && len(c.models) > len(c.workers)
}
