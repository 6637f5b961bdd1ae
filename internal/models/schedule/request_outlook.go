package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// Outlook is what a request for a model could expect if it arrived now.
type Outlook struct {
	Wait    time.Duration // until an engine would take it; an estimate
	Admits  bool          // an engine takes it at once
	Failing bool          // the model waits out a backoff, or its engines are suspects
	Awake   bool          // it has an awake engine, which may be full
	Coming  bool          // an engine is starting or waking, or requests wait for one
	Remote  bool          // it runs elsewhere, so it has no queue here, and Wait is all that is known
	Overdue bool          // that start or wake should have ended by now, or has stalled

	// These are set only if the model is neither awake nor coming.
	VictimsIdleFor time.Duration // the shortest idle time among the models that it would displace
	TakesFreeGPU   bool          // it would displace nothing if the pool has a GPU to spare
}

// Outlook estimates how a model would serve a request. It changes nothing, and is cheap for a model that is awake.
func (s *Scheduler) Outlook(now work.Time, name string) (o Outlook) {
	m := s.models[name]
	if m == nil {
		return Outlook{Wait: maxColdWait, Failing: true}
	}
	if m.hasEngine(func(e *engine) bool { return e.canAdmit() && !e.suspect() }) {
		return Outlook{Admits: true, Awake: true}
	}
	now = max(now, s.now)
	inQueue := typicalRequestTime // A queue that has stood for long will probably go on for as long again.
	if len(m.queue) > 0 && !m.queue[0].Backlog {
		inQueue = max(inQueue, now.Sub(m.queue[0].arrived))
	}

	o.Wait, o.Failing = math.MaxInt64, s.isFailing(now, m)
	timeToWake := cmp.Or(m.times.Start, m.class.meanStartDuration, m.Times.Start, cost.ColdStart)
	for _, e := range m.engines {
		switch {
		case !e.usable():
		case e.Desired() != phase.Awake:
			timeToWake = min(timeToWake, e.timeToWake())
		case e.State() == phase.Awake:
			o.Wait, o.Awake = min(o.Wait, inQueue), true
		default:
			left, isOverdue := e.timeLeftToWake(now)
			o.Wait, o.Coming, o.Overdue = min(o.Wait, left), true, o.Overdue || isOverdue
		}
	}
	if o.Awake || o.Coming {
		return o
	}

	// A model with requests has its own part in the last cycle's reservations, so another wakeup would count that twice.
	o.Wait, o.Coming = timeToWake+inQueue, m.outstandingRequests > 0
	s.pretend(now, func() {
		if s.isStarved(m) || m.class.awaitingGPUsSince != 0 && !s.isPlaceable(m) {
			o.Wait = maxColdWait
		}
		if !o.Coming {
			s.addWakeup(&o, m)
		}
	})
	return o
}

// isFailing reports whether a model's failures are so recent that its next request would probably be lost too.
func (s *Scheduler) isFailing(now work.Time, m *model) bool {
	isReady := func(e *engine) bool { return e.usable() && e.Started() }
	if m.hasEngine(isReady) {
		return !m.hasEngine(func(e *engine) bool { return isReady(e) && e.suspectUntil <= now })
	}
	backsOff := func(w *worker) bool { return w.backoff[m].until > now }
	return m.broken(now) || m.failures > 0 && !m.hasEngine((*engine).usable) && slices.ContainsFunc(s.workers, backsOff)
}

// timeToWake is how long the engine's start or wake takes, from when it last began or resumed.
func (e *engine) timeToWake() time.Duration {
	times := e.model.timesOn(e.worker)
	switch {
	case !e.Started():
		return max(times.Start-e.startElapsed, times.Start/10)
	case e.onDisk():
		return e.diskWakeTime()
	}
	return times.Wake
}

// timeLeftToWake is for a start or a wake that is under way. Once that is overdue or has stalled, it may hang, so the
// estimate grows with the delay.
func (e *engine) timeLeftToWake(now work.Time) (_ time.Duration, isOverdue bool) {
	expected, spent := e.timeToWake(), now.Sub(e.Since())
	if e.stalled && !e.Started() {
		return expected + spent, true
	}
	return max((expected - spent).Abs(), expected/10), spent > expected
}

// addWakeup completes the outlook of a model for which nothing is under way.
func (s *Scheduler) addWakeup(o *Outlook, m *model) {
	o.VictimsIdleFor = math.MaxInt64
	displace := func(e *engine) {
		if e.model.outstandingRequests > 0 {
			o.VictimsIdleFor = 0
		}
		o.VictimsIdleFor = min(o.VictimsIdleFor, s.now.Sub(e.model.lastUsed))
	}
	p := s.bestWakeup(waitingModel{model: m, due: s.now.Add(m.TTFT)})
	if p == nil { // It needs another worker, for which any of its pool may be drained.
		o.TakesFreeGPU = true
		for _, w := range s.workers {
			for _, e := range w.engines {
				if w.class.pool == m.class.pool && e.usable() {
					displace(e)
				}
			}
		}
		return
	}
	o.Wait = p.readyAt().Sub(s.now)
	for _, v := range p.victims {
		displace(v.engine)
		o.TakesFreeGPU = o.TakesFreeGPU || v.mustStop && !m.unloads(v.engine)
	}
	// See awaitsFreeGPU.
	o.TakesFreeGPU = o.TakesFreeGPU && (m.Memory.SplitsLayers || m.TTL > 0) && !m.Memory.NoOtherGPUs && !s.cfg.Autoscaled
}

// pretend runs a policy at a later time, and then restores the clock, the timer and the caches that policies write.
func (s *Scheduler) pretend(now work.Time, ask func()) {
	clock, scoredSlots, byLoad := *s.clock, s.scoredSlots, s.byLoad
	pins := make([]*pinPlan, len(s.pools))
	for i, p := range s.pools {
		pins[i] = p.pins
	}
	s.now = now
	ask()
	*s.clock, s.scoredSlots, s.byLoad = clock, scoredSlots, byLoad
	for i := range pins {
		s.pools[i].pins = pins[i]
	}
}
