package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// class is a set of interchangeable workers, and the state of their autoscaler.
type class struct {
	Class
	workers   []*worker
	startTime time.Duration // moving average over its models, for those that have not started yet

	models   []*model
	prompt   int // tokens, as a moving average
	guestOf  []string
	uneven   float64 // how far its models' request rates differ beyond chance, from 0 to 1
	coldDuty float64 // the sum of the duty of those without an engine
	inFlight float64 // the sum of their mean requests

	// What sharing has been seen to need: slots, at what load and when.
	proven struct {
		slots    int
		inFlight float64
		at       work.Time
	}
	reviewed    bool // since its loads were estimated, or a model came into use
	least, most int  // slots, by the last review

	needs   int       // workers, as last requested
	blocked work.Time // since when the pool has had no GPU for another; 0 if it is not waiting
	load    movingMean
	peak    windowMax // slots that were not too many
	slots   int       // that it needed in the last cycle

	// Set by each cycle.
	backlog float64 // demands that will be late or have no place, in slots
	crowded bool    // a cold start waits for another worker
	starved bool    // a demand has no worker that could serve it

	retry         work.Time // no claim before then, because the last one gained it nothing
	failedClaims  int
	abortedStarts int // times in a row that a worker was drained before its first request
}

func (s *Scheduler) class(name string) *class {
	i, ok := slices.BinarySearchFunc(s.classes, name, func(c *class, name string) int { return cmp.Compare(c.Name, name) })
	if !ok {
		s.classes = slices.Insert(s.classes, i, &class{Class: Class{Name: name}})
	}
	return s.classes[i]
}

func (c *class) setBlocked(blocked bool, now work.Time) {
	c.blocked = cmp.Or(c.blocked, now)
	if !blocked {
		c.blocked = 0
	}
}

// width is the number of GPUs of each of the class's workers and engines.
func (c *class) width() int { return max(c.Milli/1000, 1) }

// uses reports whether a worker's slots count as the class's own.
func (c *class) uses(w *worker) bool {
	return w.class == c || c.Milli >= 1000 && len(w.devices) > c.width() && w.Models == nil && slices.Contains(c.guestOf, w.Class)
}

// size counts the workers that stay.
func (c *class) size() (n int) {
	for _, w := range c.workers {
		if w.stays() {
			n++
		}
	}
	return n
}

// resetLoad forgets load beyond the workers that are left, so that lost ones are not replaced.
func (c *class) resetLoad(now work.Time) {
	c.load.mean = min(c.load.mean, float64(c.size())*minUtilisation)
	c.peak = windowMax{since: now, current: c.size()}
	c.proven.slots, c.reviewed = 0, false
}

// gpuShare is the part of a slot that the model takes while it is awake.
func (s *Scheduler) gpuShare(m *model) float64 {
	i := slices.IndexFunc(s.workers, m.class.uses)
	if i < 0 {
		return 1 / float64(max(m.class.needs, 1)+2) // One worker comes first, to learn how large they are.
	}
	e := defaultEngine(s.workers[i].whole(), m)
	return float64(cmp.Or(e.awakeMiB, e.worker.capacity())) / float64(e.worker.capacity())
}

const (
	releaseEarly   = 2 * time.Second // A preempted worker is released this long before its deadline.
	loadWindow     = 30 * time.Second
	maxUtilisation = 0.9  // Above this share of busy workers, more are requested.
	minUtilisation = 0.6  // Below it, some are released,
	maxLate        = 0.01 // unless more than this share of the requests is late.
)

// scale requests workers before requests wait too long, and releases those that have not been needed
// for Config.Keep. It counts in slots, so a class needs workers only for the load that wider ones do not hold.
func (s *Scheduler) scale(c *class) {
	have, borrowed, busy := 0, 0, 0
	for _, w := range s.workers {
		if w.class == c && !w.stays() && (w.inFlight == 0 || w.deadline != 0 && s.reached(w.deadline.Add(-releaseEarly))) {
			s.release(w)
		}
		if !w.stays() || !c.uses(w) {
			continue
		}
		slots := w.slots(c)
		if w.class == c {
			have++
		} else if w.surplus == 0 {
			have, borrowed = have+len(slots), borrowed+len(slots)
		}
		busy += count(slots, func(at slot) bool {
			return w.class == c && c.width() == 1 && at.contended() || slices.ContainsFunc(at.occupants(), func(e *engine) bool { return e.width >= at.width && e.busy() })
		})
	}
	c.load.add(s.now, float64(busy)+c.backlog)
	if !c.reviewed {
		s.review(c, have)
	}
	slots := max(c.least, s.minSlots(c), int(math.Ceil(c.load.mean/maxUtilisation-0.2)))
	if c.backlog > 0 && have >= c.slots && (busy >= have && 4*c.backlog >= float64(have) || c.starved || c.crowded) {
		slots = max(slots, have+1) // The backlog is too large to wait for the mean.
	}
	c.peak.add(s.now, s.cfg.Keep, max(slots, int(math.Ceil(c.load.mean/minUtilisation-0.5))))
	c.slots = min(max(slots, min(c.slots, c.peak.max())), borrowed+c.most)
	needs := max(c.slots-borrowed, 0)
	if s.claim != nil && s.claim.freezes(c) {
		needs = min(needs, s.claim.ceiling[c])
	}
	if needs != c.needs {
		c.needs = needs
		s.emit(Need{c.Name, needs})
	}
	if needs > 0 {
		s.reached(s.background.Add(backgroundEvery))
	}
	s.shrink(c, have-borrowed-needs)
}

// review bounds a class's slots by the models that are in use. They need room for their residue, and one more slot while
// engines are cramped. They have no use for more workers than replicas.
func (s *Scheduler) review(c *class, have int) {
	c.reviewed, c.most = true, 0
	var late, requests float64
	for _, w := range s.workers {
		for _, d := range w.devices {
			if c.uses(w) {
				late, requests = late+d.late.recent(s.now), requests+d.requests.recent(s.now)
			}
		}
	}
	missing := late > 1+maxLate*requests // Among many GPUs, one always has a few late requests.
	residue := 0.0
	cramped := false
	resizes := 0
	for _, m := range c.models {
		if !m.inUse(s.now) {
			continue
		}
		c.most += m.Copies
		cramped = cramped || m.wantsReplica(s.now)
		for _, e := range m.engines {
			if e.misfits > 0 && e.starved(s.now, maxLate) || e.replaces != nil {
				resizes = 1
			}
			if e.resident() {
				residue += float64(max(e.asleepMiB*residueShare, 1)) / float64(max(e.worker.GPUMiB, 1<<10))
				cramped = cramped || e.cramped(s.now) && (missing || !e.missing(s.now, maxLate)) || e.misfits > 0 && e.starved(s.now, maxLate)
			}
		}
	}
	c.most += resizes
	vacant := slices.ContainsFunc(s.workers, func(w *worker) bool {
		return w.stays() && c.uses(w) && slices.ContainsFunc(w.slots(c), func(at slot) bool {
			return !slices.ContainsFunc(at.occupants(), (*engine).established)
		})
	})
	if cramped {
		c.proven.slots = have
		if !vacant {
			c.proven.slots++
		}
		c.proven.inFlight, c.proven.at = c.inFlight, s.now
	} else if c.inFlight < c.proven.inFlight/2 || s.now > c.proven.at.Add(time.Hour) {
		c.proven.slots = 0
	}
	c.least = max(int(math.Ceil(residue)), c.proven.slots)
}

// minSlots is one for a class that has requests, and at least room for its pinned models.
func (s *Scheduler) minSlots(c *class) int {
	least, pinned := 0, 0.0
	for _, m := range s.active {
		if m.class == c {
			least = 1
			if m.Pinned {
				pinned += s.gpuShare(m)
			}
		}
	}
	return max(least, int(math.Ceil(pinned)))
}

// shrink marks the least contended workers as surplus. Their engines move to other workers in the
// background, and each is released once no model in use depends on it.
func (s *Scheduler) shrink(c *class, by int) {
	for _, w := range c.workers {
		if by <= 0 || !w.stays() {
			w.surplus = 0
		} else if w.surplus != 0 {
			by--
		}
	}
	for ; by > 0; by-- {
		var least *worker
		for _, w := range c.workers {
			if w.stays() && w.surplus == 0 && !w.hasPinned() && s.reached(w.joined.Add(s.cfg.Keep)) && (least == nil || w.pressure() <= least.pressure()) {
				least = w
			}
		}
		if least == nil {
			break
		}
		least.surplus = s.now
	}
	for _, w := range c.workers {
		if w.surplus == 0 {
			continue
		}
		// Guests that cannot move because the pool is full start again, rather than keep GPUs that nothing uses.
		unused := slices.ContainsFunc(w.devices, func(d *device) bool { return !slices.ContainsFunc(d.engines, indispensable(s.now)) })
		if !w.busy() && !slices.ContainsFunc(w.engines, indispensable(s.now)) {
			s.release(w)
		} else if unused && len(w.devices) > 1 && s.reached(w.surplus.Add(s.cfg.Keep)) {
			w.draining = true
		}
	}
}

// indispensable selects the engines of models in use that have no other engine that stays.
func indispensable(now work.Time) func(*engine) bool {
	return func(e *engine) bool {
		return e.usable() && e.model.inUse(now) && !slices.ContainsFunc(e.model.engines, func(x *engine) bool { return x != e && x.ready && x.usable() && x.worker.surplus == 0 })
	}
}

func (w *worker) hasPinned() bool {
	return slices.ContainsFunc(w.engines, func(e *engine) bool { return e.model.Pinned && e.want != Cold })
}

// movingMean is the exponential mean over loadWindow of a value that changes in steps.
type movingMean struct {
	mean, value float64
	at          work.Time
}

func (m *movingMean) add(now work.Time, value float64) {
	m.mean += (m.value - m.mean) * -math.Expm1(-float64(now-m.at)/float64(loadWindow))
	m.value, m.at = value, now
}

// windowMax is the maximum over the last one to two windows.
type windowMax struct {
	since             work.Time
	current, previous int
}

func (p *windowMax) add(now work.Time, window time.Duration, n int) {
	if now >= p.since.Add(window) {
		p.since = now
		p.previous = p.current
		p.current = 0
	}
	p.current = max(p.current, n)
}

func (p *windowMax) max() int { return max(p.current, p.previous) }
