package schedule

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// An engine is moved or resized by starting another. Where there is room, the old one serves until then.

// restartMissRate is the share of missed requests from which a restart is the lesser harm.
const restartMissRate = 0.04

// replacementGain says how useful it would be to replace an engine, which meets some crowding, by one that meets another.
func (s *Scheduler) replacementGain(old, e *engine, from, to float64) float64 {
	m := e.model
	if m.runsOn(e.slot, old) || s.now < m.replaced.until || e.worker.surplus != 0 && e.slot != old.slot {
		return 0
	}
	// A move costs a start and a first sleep, so the gain must be clear, and more so where rates differ and drift.
	margin := 2*min(0.1*m.duty+0.02+m.class.uneven*(0.6*m.duty+0.08), from/3)*float64(1+m.replaced.count) + 0.15*from
	margin = min(margin, 0.7*from)
	switch {
	case old.worker.surplus != 0 && e.worker != old.worker && m.inUse(s.now) && !e.cramped(s.now):
		return 5 + 1/(1+to)
	case from-to > margin && e.slot != old.slot && (from > tolerableCrowding || old.cramped(s.now)):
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
	if !e.model.Memory.Elastic() || e.awakeMiB == 0 {
		return false
	}
	if (e.starved(s.now, maxLate) || needed > e.awakeMiB+e.kvMiB/2) && s.newEngine(at, e.model, e).kvMiB > e.kvMiB*5/4 {
		return true
	}
	return at == e.slot && (e.awakeMiB-needed > marginStep || e.model.duty > busyDuty && e.missing(s.now, restartMissRate)) && s.excessMiB(e) > 0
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
	fits := size <= left
	left = e.leftMiB(func(x *engine) int64 {
		if x.model.duty > busyDuty {
			return x.awakeMiB
		}
		return x.asleepMiB
	})
	fits = fits || size <= left && left < e.awakeMiB // It would no longer take turns with busy neighbours.
	if !fits && e.awakeMiB-size < e.worker.capacity()/8 {
		return 0
	}
	return e.awakeMiB - size
}

// restartInPlace resizes the engines whose replacement has no room to start beside them, if so many requests suffer that
// the wait for a start is the lesser harm. They finish their requests first.
func (s *Scheduler) restartInPlace() {
	unplaced := slices.DeleteFunc(slices.Clone(s.active), func(m *model) bool { return len(m.queue) == 0 || m.queue[0].deadline > s.now || s.hasPlace(m) })
	for _, w := range s.workers {
		for _, e := range w.engines {
			m := e.model
			if e.established() && s.inTheWay(e, unplaced) {
				e.retired = true
			}
			if e.starved(s.now, restartMissRate) {
				m.kvTokens = max(m.kvTokens, 2*e.kvTokens())
			}
			if !e.established() || s.now < m.replaced.until || !s.needsResize(e, e.slot) {
				e.misfits = 0
				continue
			}
			e.misfits++
			excess := s.excessMiB(e)
			stopsSleepers := e.state == Asleep && e.idle() && e.awakeMiB > e.leftMiB(func(x *engine) int64 { return x.asleepMiB })
			hoards := excess > 0 && (stopsSleepers || e.missing(s.now, restartMissRate) || !m.inUse(s.now)) || excess > w.capacity()/4 && e.idle()
			// Another worker gets a moment to arrive, unless a start takes no longer.
			if (e.misfits > 3 || m.timesOn(w).Start < m.TTFT/2) && (hoards || e.starved(s.now, restartMissRate)) {
				e.retired, m.promised = true, e.slot
				e.noteReplacement(s.now)
			}
		}
	}
}

// inTheWay reports whether an engine is a replica that its model can spare and its neighbours cannot bear, or is pinned with
// a cache that leaves one of some models no place.
func (s *Scheduler) inTheWay(e *engine, unplaced []*model) bool {
	m := e.model
	if n := float64(count(m.engines, (*engine).established)); m.inFlight*n < neverIdle*(n-1) && e.cramped(s.now) {
		return true
	}
	return m.Pinned && e.awakeMiB > e.pinnedLimit(unplaced) && e.awakeMiB > s.newEngine(e.slot, m, e).awakeMiB
}

// noteReplacement doubles the time until a model's next, so that resizing cannot thrash. What was seen on the engine's
// GPUs no longer holds.
func (e *engine) noteReplacement(now work.Time) {
	b := &e.model.replaced
	if now > b.until.Add(time.Hour) {
		b.count = 0
	}
	b.until, b.count = now.Add(time.Minute<<min(b.count, 5)), b.count+1
	for _, d := range e.devices() {
		d.late.count /= 2
	}
}

// worthColdMove reports whether an engine should stop and start elsewhere, because its replacement has no room to start
// in the background. That pays if it would soon save more requests than have to wait for the start.
func (e *engine) worthColdMove(now work.Time, next *engine) bool {
	var late, stakes float64
	for _, d := range e.devices() {
		late = max(late, d.late.recent(now))
	}
	for _, x := range e.occupants() {
		stakes += x.model.stake()
		if !x.ready || x.retired {
			return false
		}
	}
	m := e.model
	saved := late * min(2*m.stake()/stakes, 1) * (1 - next.crowding()/e.crowding())
	return saved > 1+0.5*m.perSecond*(m.timesOn(next.worker).Start.Seconds()+m.seconds)
}
