package schedule

import (
	"slices"

	"github.com/gpupool/gpupool/internal/models/phase"
)

// A pin that has to end for another model's sake is not retired while it has requests, because nobody knows how long those
// will take. It only holds new ones back, one cycle at a time, and ends once it is idle. So it serves again as soon as a
// request proves long, or nobody wants its memory any more.

// quiesce keeps new requests from engines that have to end together, for this cycle. It reports whether all are idle.
// Pins are the last to close, once no other engine has a long request left.
func (s *Scheduler) quiesce(engines []*engine) bool {
	if s.hasBusyPin(engines) {
		return false
	}
	takesLong := slices.ContainsFunc(engines, s.hasLongRequest)
	for _, e := range engines {
		if !takesLong || !e.isOnlyPinAmong(engines) {
			e.beginDrain()
			e.quiescedAt = s.now
		}
	}
	return !slices.ContainsFunc(engines, func(e *engine) bool { return !e.idle() })
}

// hasBusyPin reports whether the requests of a pin among some engines would wait too long if all of them closed.
func (s *Scheduler) hasBusyPin(engines []*engine) bool {
	for _, e := range engines {
		if !e.model.Pinned || !e.usable() {
			continue
		}
		queue := e.model.queue
		hasWaited := len(queue) > 0 && !queue[0].Backlog && s.dueOrSetTimer(queue[0].arrived.Add(maxPinHold))
		if hasWaited || e.isOnlyPinAmong(engines) && s.mustStayOpen(e) {
			return true
		}
	}
	return false
}

// hasLongRequest reports whether a request has been in flight for maxPinHold. If not, it sets a timer for that time.
func (s *Scheduler) hasLongRequest(e *engine) bool {
	return !e.idle() && s.dueOrSetTimer(e.requests[0].dispatchedAt.Add(maxPinHold))
}

// mustStayOpen reports whether a pin has a long request, or is busy soon after it closed in vain. If its long requests
// overlap, it would otherwise close each time that the oldest ends.
func (s *Scheduler) mustStayOpen(e *engine) bool {
	if !s.hasLongRequest(e) {
		return !e.idle() && e.staysOpenUntil != 0 && !s.dueOrSetTimer(e.staysOpenUntil)
	}
	if e.quiescedAt >= e.requests[0].dispatchedAt { // It closed to wait for this one.
		e.staysOpenUntil = e.quiescedAt.Add(pinRetryDelay)
	}
	return true
}

// isOnlyPinAmong reports whether the engine's model must stay awake, and nothing but these engines serves it.
func (e *engine) isOnlyPinAmong(engines []*engine) bool {
	servesInstead := func(x *engine) bool { return x.isServing() && !slices.Contains(engines, x) }
	return e.model.Pinned && e.usable() && e.Desired() == phase.Awake && !e.model.hasEngine(servesInstead)
}

func enginesOf(workers []*worker) (all []*engine) {
	for _, w := range workers {
		all = append(all, w.engines...)
	}
	return all
}

// mayClose reports whether the recall may hold requests back from some engines. If not, it notes that as its model's reason.
func (r *recall) mayClose(engines []*engine) bool {
	r.needy.awaitsBusyPin = r.hasBusyPin(engines)
	return !r.needy.awaitsBusyPin
}

// BusyPinReason explains AwaitsBusyPin. It names no model, since the pin may be another tenant's.
const BusyPinReason = "a pinned model or minimum copy must restart to make room, which waits for its long requests to end"

// AwaitsBusyPin reports whether a pin's long requests keep it from making room for a waiting model.
func (s *Scheduler) AwaitsBusyPin(name string) bool {
	m := s.models[name]
	return m != nil && len(m.queue) > 0 && m.awaitsBusyPin
}

// shrinkQuietPins restarts the pins that restartInPlace has chosen, if a neighbour still lacks KV cache.
func (s *Scheduler) shrinkQuietPins() {
	for _, m := range s.active {
		for _, e := range m.engines {
			if e.shrinksWhenQuiet && e.upToDate() && e.starvedModel(s.now) != "" && s.quiesce([]*engine{e}) {
				s.restartResized(e)
			}
		}
	}
}
