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
			if s.planBackground(); len(s.planned) == 0 {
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

func (s *Scheduler) quiet(w *worker) bool { return !w.busy() && w.quietAt() <= s.now }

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
		if e.replaces != nil && s.now > e.readyAt.Add(4*m.timesOn(e.worker).Start) && e.settled() { // It keeps being in the way.
			e.retired = true
		} else if e.settled() && (s.quiet(e.worker) || e.replaces != nil || e.awakeFootprint()-e.gpuMiB <= e.freeMiB()) {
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
		} else if old := c.replaces; forced == nil && old != nil && old.slot != c.slot && s.worthColdMove(old, e) {
			forced = old
		}
	}
	if forced != nil && len(s.planned) == 0 {
		forced.retired = true
		s.noteReplacement(forced)
	}
}

// worthColdMove reports whether an engine should stop and start elsewhere, because its replacement has no room to start
// in the background. That pays if it would soon save more requests than have to wait for the start.
func (s *Scheduler) worthColdMove(old, e *engine) bool {
	var late, stakes float64
	for _, d := range old.devices() {
		late = max(late, d.late.recent(s.now))
	}
	for _, x := range old.occupants() {
		if stakes += x.model.stake(); !x.ready || x.retired {
			return false
		}
	}
	m := old.model
	saved := late * min(2*m.stake()/stakes, 1) * (1 - s.crowding(e)/s.crowding(old))
	return saved > 1+0.5*m.perSecond*(m.timesOn(e.worker).Start.Seconds()+m.seconds)
}

// candidates lists the useful background starts of a model.
func (s *Scheduler) candidates(m *model) (all []candidate) {
	var olds []candidate // with the crowding of each
	for _, e := range m.engines {
		if e.usable() {
			olds = append(olds, candidate{e, s.crowding(e)})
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
			crowding := s.crowding(e)
			switch {
			case w.surplus != 0 || m.runsOn(at, nil):
			case olds == nil && (recent >= popular || s.quiet(w) || e.awakeFootprint() <= at.freeMiB()):
				all = append(all, candidate{e, 10 + recent + math.Log1p(float64(m.Demand))/100 - crowding/1000}) // Remembered demand only breaks ties.
			case s.wantsReplica(m) && s.hasRoom(e):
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
func (s *Scheduler) wantsReplica(m *model) bool {
	n := count(m.engines, (*engine).usable)
	return n > 0 && n < m.Copies && m.requests > 0 && slices.ContainsFunc(m.engines, func(e *engine) bool {
		return e.usable() && (m.corrected(m.histories) > e.kvTokens()*3/4 || m.inFlight > neverIdle/2 && e.missing(s.now, maxLate))
	})
}

// replacementGain says how useful it would be to replace an engine, which meets some crowding, by one that meets another.
func (s *Scheduler) replacementGain(old, e *engine, from, to float64) float64 {
	m := e.model
	if m.runsOn(e.slot, old) || s.now < m.replaced.until || e.worker.surplus != 0 && e.slot != old.slot {
		return 0
	}
	// A move costs a start and a first sleep, so the gain must be clear, and more so where rates differ and drift.
	margin := 2*min(0.1*m.duty+0.02+m.class.uneven*(0.6*m.duty+0.08), from/3)*float64(1+m.replaced.failures) + 0.15*from
	margin = min(margin, 0.7*from)
	switch {
	case old.worker.surplus != 0 && e.worker != old.worker && m.inUse(s.now) && !s.cramped(e):
		return 5 + 1/(1+to)
	case from-to > margin && e.slot != old.slot && (from > tolerable || s.cramped(old)):
		return (m.duty + m.stake()) * (from - to)
	case to <= from+margin && s.needsResize(old, e.slot):
		return 1 / (1 + to)
	}
	return 0
}

// needsResize reports whether an engine's KV cache is too small for its load, or keeps its neighbours asleep, and a
// replacement on a slot would differ enough to be worth a start.
func (s *Scheduler) needsResize(e *engine, at slot) bool {
	_, needed := e.sizes()
	switch {
	case !e.model.Memory.Elastic() || e.awakeMiB == 0:
		return false
	case e.starved(s.now, maxLate) || needed > e.awakeMiB+e.kvMiB/2:
		return s.newEngine(at, e.model, e).kvMiB > e.kvMiB*5/4
	}
	return at == e.slot && e.awakeMiB-needed > marginStep && s.excessMiB(e) > 0
}

// excessMiB is what a replacement of the engine would give back to neighbours that need it.
func (s *Scheduler) excessMiB(e *engine) int64 {
	left := e.leftMiB(func(x *engine) int64 {
		if _, needed := x.sizes(); x.resident() && x.model.inUse(s.now) {
			return max(needed, x.awakeMiB)
		}
		return 0
	})
	if left >= e.awakeMiB {
		return 0
	}
	size := s.newEngine(e.slot, e.model, e).awakeMiB
	if size > left && e.awakeMiB-size < e.worker.capacity()/8 {
		return 0
	}
	return e.awakeMiB - size
}

// restartInPlace resizes the engines whose replacement has no room to start beside them, if so many requests suffer that
// the wait for a start is the lesser harm. They finish their requests first.
func (s *Scheduler) restartInPlace() {
	const unbearable = 0.04
	for _, w := range s.workers {
		for _, e := range w.engines {
			m := e.model
			if n := float64(count(m.engines, func(x *engine) bool { return x.ready && x.resident() })); e.resident() && e.ready && m.inFlight*n < neverIdle*(n-1) && s.cramped(e) {
				e.retired = true // The other replicas suffice.
			}
			if e.starved(s.now, unbearable) {
				m.kvTokens = max(m.kvTokens, 2*e.kvTokens())
			}
			e.mayGrow = len(m.queue) > 0 && e.cacheFull() && s.newEngine(e.slot, m, e).kvMiB > e.kvMiB*5/4
			if !e.ready || !e.resident() || s.now < m.replaced.until || !s.needsResize(e, e.slot) {
				e.misfits = 0
				continue
			}
			e.misfits++
			excess := s.excessMiB(e)
			hoards := excess > 0 && (e.missing(s.now, unbearable) || !m.inUse(s.now)) || excess > w.capacity()/4 && e.idle()
			// Another worker gets a moment to arrive, unless a start takes no longer.
			if (e.misfits > 3 || m.timesOn(w).Start < m.TTFT/2) && (hoards || e.starved(s.now, unbearable)) {
				e.retired, m.promised = true, e.slot
				s.noteReplacement(e)
			}
		}
	}
}

// noteReplacement doubles the time until a model's next, so that resizing cannot thrash. What was seen on the engine's
// GPUs no longer holds.
func (s *Scheduler) noteReplacement(old *engine) {
	b := &old.model.replaced
	if s.now > b.until.Add(time.Hour) {
		b.failures = 0
	}
	b.until, b.failures = s.now.Add(time.Minute<<min(b.failures, 5)), b.failures+1
	for _, d := range old.devices() {
		d.late.count /= 2
	}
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
			if largest = max(largest, size); x.model.duty > 0.5 || x.model.Pinned {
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
	m, old, isNew := e.model, e.replaces, e.since == 0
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
	if m.promised = (slot{}); started && isNew && old != nil {
		old.successor, e.readyAt = e, s.now
		s.noteReplacement(old)
	}
	return !started
}
