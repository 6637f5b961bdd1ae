package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Background starts are those that no request waits for: prewarming a cold model, adding a replica, and replacing an
// engine by one on other GPUs or with another KV cache. They use only spare memory, so they never cost another model
// its engine.
const (
	backgroundEvery = 10 * time.Second
	residueShare    = 3 // Sleepers should take at most one part in so many of a GPU.
	popular         = 3 // recent requests that earn a model an engine while its family has one
)

// startInBackground gives each GPU at most one background start.
func (s *Scheduler) startInBackground() {
	if s.now >= s.background.Add(backgroundEvery) {
		s.background, s.planned = s.now, nil
		s.estimateLoads()
		s.planBackground()
		s.restartInPlace()
	}
	for _, w := range s.workers {
		s.reached(s.background.Add(backgroundEvery))
		if len(s.planned) == 0 && s.prewarmsEarly(w) {
			s.planBackground()
			if len(s.planned) == 0 {
				w.prewarmed = w.quietAt()
			}
		}
	}
	s.planned = slices.DeleteFunc(s.planned, func(e *engine) bool { return !s.advanceBackground(e) })
}

// quietAt is when an idle worker may begin to prewarm models that nobody has requested. It first waits
// for as long as a start takes, so that a start is rarely in the way of the next request.
func (w *worker) quietAt() work.Time {
	return w.lastUsed.Add(min(cmp.Or(w.class.startTime, backgroundEvery), backgroundEvery))
}

// prewarmsEarly reports whether a worker should not wait for the next round. Engines that start faster
// than a round, as llama.cpp's do, are prewarmed one after another.
func (s *Scheduler) prewarmsEarly(w *worker) bool {
	fast := w.class.startTime != 0 && w.class.startTime < backgroundEvery
	return fast && w.prewarmed < w.lastUsed && !w.busy() && s.reached(w.quietAt()) &&
		!slices.ContainsFunc(w.engines, func(e *engine) bool { return !e.settled() })
}

func (w *worker) quiet(now work.Time) bool { return !w.busy() && w.quietAt() <= now }

// candidate is a background start, and how useful it would be.
type candidate struct {
	*engine
	gain float64
}

// planBackground resumes suspended starts, and then plans the most useful new ones that do not affect each other.
func (s *Scheduler) planBackground() {
	var all []candidate
	for _, m := range s.byName {
		i := slices.IndexFunc(m.engines, func(e *engine) bool { return !e.ready })
		if i < 0 {
			all = append(all, s.candidates(m)...)
			continue
		}
		e := m.engines[i]
		if e.replaces != nil && !e.replaces.usable() {
			e.replaces = nil
		}
		if e.replaces != nil && s.now > e.created.Add(4*m.timesOn(e.worker).Start) && e.settled() { // It keeps being in the way.
			e.retired = true
		} else if e.settled() && (e.worker.quiet(s.now) || e.replaces != nil || e.awakeFootprint()-e.gpuMiB <= e.freeMiB()) {
			s.planned = append(s.planned, e)
		}
	}
	slices.SortStableFunc(all, func(a, b candidate) int { return cmp.Compare(b.gain, a.gain) })
	var forced *engine
	for _, c := range all {
		if slices.ContainsFunc(s.planned, func(x *engine) bool {
			return x.model == c.model || x.overlaps(c.slot) || x.replaces != nil && c.replaces != nil && x.replaces.overlaps(c.replaces.slot)
		}) {
			continue
		}
		if e := s.newEngine(c.slot, c.model, c.replaces); s.fitsSpare(e) {
			s.planned = append(s.planned, e)
		} else if old := c.replaces; forced == nil && old != nil && old.slot != c.slot && old.worthColdMove(s.now, e) {
			forced = old
		}
	}
	if forced != nil && len(s.planned) == 0 {
		forced.retired = true
		forced.noteReplacement(s.now)
	}
}

// candidates lists the useful background starts of a model.
func (s *Scheduler) candidates(m *model) (all []candidate) {
	var olds []candidate // with the crowding of each
	for _, e := range m.engines {
		if e.usable() {
			olds = append(olds, candidate{e, e.crowding()})
		}
	}
	recent := m.rate.recent(s.now)
	if m.brokenUntil > s.now || olds == nil && (s.cfg.NoPrewarm || m.requests > 0 || m.unloaded || m.TTL > 0 || recent < popular && s.familyIsWarm(m)) {
		return nil
	}
	for _, w := range s.workers {
		if !m.class.uses(w) || !s.accepts(w, m) {
			continue
		}
		for _, at := range w.slots(m.class) {
			if at.contended() || slices.ContainsFunc(at.occupants(), func(e *engine) bool { return !e.ready }) {
				continue
			}
			e := defaultEngine(at, m)
			crowding := e.crowding()
			switch {
			case w.surplus != 0 || m.runsOn(at, nil):
			case olds == nil && (recent >= popular || w.quiet(s.now) || e.awakeFootprint() <= at.freeMiB()):
				all = append(all, candidate{e, 10 + recent + math.Log1p(float64(m.Demand))/100 - crowding/1000}) // Remembered demand only breaks ties.
			case m.wantsReplica(s.now) && e.hasRoom(s.now):
				all = append(all, candidate{e, 10 - crowding})
			}
			for _, old := range olds {
				if gain := s.replacementGain(old.engine, e, old.gain, crowding); gain > 0 {
					all = append(all, candidate{&engine{model: m, slot: at, replaces: old.engine}, gain})
				}
			}
		}
	}
	return all
}

// wantsReplica reports whether a model may have another replica, and each that it has is full or falls behind.
func (m *model) wantsReplica(now work.Time) bool {
	n := count(m.engines, (*engine).usable)
	return n > 0 && n < m.Copies && m.requests > 0 && slices.ContainsFunc(m.engines, func(e *engine) bool {
		return e.usable() && (m.corrected(m.histories) > e.kvTokens()*3/4 || m.duty > busyDuty && e.missing(now, maxLate))
	})
}

func (s *Scheduler) familyIsWarm(m *model) bool {
	for _, w := range s.workers {
		if m.Family != "" && slices.ContainsFunc(w.engines, func(e *engine) bool { return e.model.Family == m.Family && e.usable() && (e.Reloads || !e.ready) }) {
			return true
		}
	}
	return false
}

// fitsSpare reports whether a new engine could stay without any other being stopped for it, and could start beside the
// engines that are hardly ever idle.
func (s *Scheduler) fitsSpare(e *engine) bool {
	w, m := e.worker, e.model
	e.hostMiB = e.startHostMiB()
	if fits := e.awakeFootprint() <= e.freeMiB(); !m.Memory.Sleeps && !w.Fake { // It is of use only while it stays awake.
		return fits && e.hostMiB <= w.host.spareMiB()
	}
	for _, d := range e.devices() {
		residue, own := e.asleepMiB, max(e.awakeMiB-e.asleepMiB, 0)
		var largest, inUse, busy int64
		for _, x := range d.engines {
			residue += x.asleepMiB
			size := x.awakeMiB - x.asleepMiB
			largest = max(largest, size)
			if x.model.duty > 0.5 || x.model.Pinned {
				busy += size
			} else if e.replaces != nil && x.model.perSecond*m.timesOn(w).Start.Seconds() > 0.3 { // It would interrupt the start.
				inUse = max(inUse, size)
			}
		}
		if residue > w.capacity()/residueShare || residue+max(largest, own+busy+inUse) > w.capacity() {
			return false
		}
	}
	if free, _ := w.host.freeMiB(); e.awakeFootprint() <= e.freeMiB() || e.replaces != nil && e.replaces.worker.host == w.host {
		return e.hostMiB <= free
	}
	return e.sleepHostMiB() <= w.host.spareMiB()
}

// advanceBackground makes room for a planned engine from idle ones, and starts it once there is. It reports
// whether that is still under way.
func (s *Scheduler) advanceBackground(e *engine) bool {
	m := e.model
	old := e.replaces
	isNew := e.since == 0
	if e.contended() || m.unloaded || !e.worker.stays() || !isNew && e.want != Asleep {
		return false
	}
	if isNew && (m.runsOn(e.slot, old) || !s.accepts(e.worker, m) || old == nil && count(m.engines, (*engine).usable) >= m.Copies || old != nil && (!old.usable() || old.model != m)) {
		return false
	}
	d := demand{model: m, due: s.now.Add(time.Hour), background: true}
	p := s.planFor(d, e, isNew)
	if p == nil || slices.ContainsFunc(p.victims, func(v victim) bool { return v.stops }) {
		return false
	}
	if p.waits || slices.ContainsFunc(p.victims, func(v victim) bool { return !v.idle() || !v.ready }) {
		return true
	}
	started := s.execute(d, p)
	m.promised = (slot{})
	if started && isNew && old != nil {
		old.successor, e.created = e, s.now
		old.noteReplacement(s.now)
	}
	return !started
}
