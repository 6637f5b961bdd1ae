package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// An engine is paused when it is put to sleep with requests in flight, so that another model can use its GPU memory.
// To hide the pause from clients, the gateway buffers a stream's tokens beforehand and keeps sending them
// during the pause. The scheduler decides which streams are buffered, and delays a pause until their buffers are large
// enough.

// updateAllBuffering tells the gateway which streams to buffer. It buffers those of an engine that:
//   - is paused, or is about to be; or
//   - may be chosen as the victim, because a waiting model needs a busy engine's memory on the same GPU.
func (s *Scheduler) updateAllBuffering() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			if e.Phase() == phase.Serving && !e.mayBePaused() {
				e.bufferingSince = 0
			} else {
				e.bufferingSince = cmp.Or(e.bufferingSince, s.now)
			}
			for _, r := range e.requests {
				s.updateBuffering(r)
			}
		}
	}
}

// mayBePaused reports whether the engine can be paused, and a waiting model is going to pause an engine on one of its GPUs.
func (e *engine) mayBePaused() bool {
	return e.CanSleepMidRequest && slices.ContainsFunc(e.devices(), func(d *device) bool { return d.pauseExpected })
}

func (s *Scheduler) updateBuffering(r *request) {
	if enabled := r.engine.bufferingSince != 0; enabled != r.buffering {
		r.buffering = enabled
		s.emit(event.SetBuffering{Request: r.Request, Enabled: enabled})
	}
}

// neededBy is when a paused request needs its engine awake again, with time to repeat its prefill. Its next token must
// come before its SLO deadline, and before stallsAt, when the buffer has run out and the client sees a stall.
func (r *request) neededBy() work.Time {
	if r.stallsAt == 0 { // The gateway has reported no buffer for it.
		return r.deadline
	}
	return min(r.deadline, r.stallsAt).Add(-r.prefill)
}

// nextBufferCheckAt returns now if all streams of an awake engine have buffered enough to hide a pause of the given
// length. Otherwise it returns the time to check again, at most three reports ahead. A request without a token yet gets
// up to prefillTimeSlice to produce one. A response that cannot be buffered (stallsAt is 0) is not waited for.
func (e *engine) nextBufferCheckAt(now work.Time, pause time.Duration) work.Time {
	at := now
	for _, r := range e.requests {
		coveredUntil := r.neededBy()
		if r.late || e.model.requiredAwakeFraction() >= 1 { // It cannot keep its SLO anyway, so only a stall counts.
			coveredUntil = r.stallsAt.Add(-r.prefill)
		}
		if r.outputTokens == 0 {
			at = max(at, min(r.dispatchedAt.Add(prefillTimeSlice), now.Add(3*ReportEvery)))
		} else if shortfall := now.Add(pause).Sub(coveredUntil); r.stallsAt != 0 && shortfall > 0 {
			// Look again after one to three reports. A larger shortfall gives a longer wait.
			at = max(at, now.Add(min(ReportEvery+shortfall/20, 3*ReportEvery)))
		}
	}
	return at
}

// canBeOnTime reports whether any queued or paused request of the waiting model has met its SLOs so far.
func (m waitingModel) canBeOnTime(now work.Time) bool {
	onTime := func(r *request) bool { return !r.late && r.neededBy() > now }
	return slices.ContainsFunc(m.model.queue, onTime) || m.pausedEngine != nil && slices.ContainsFunc(m.pausedEngine.requests, onTime)
}
