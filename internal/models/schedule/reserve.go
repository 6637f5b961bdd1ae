package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A stream survives a pause of its engine on a reserve: tokens that the gateway has held back, and goes on
// sending meanwhile. The scheduler says which streams build one, and pauses an engine only once they have.

// ReportEvery is how often the gateway reports a stream's reserve.
const ReportEvery = 100 * time.Millisecond

// updateHolds tells the gateway which streams are at risk: those that are paused, and those on a GPU
// where a demand needs the memory of a busy engine. Any of them may turn out to be the best victim.
func (s *Scheduler) updateHolds() {
	for _, w := range s.workers {
		for _, e := range w.engines {
			if e.state == Awake && e.want == Awake && !e.stallsOften(s.now) && !(e.Pauses && slices.ContainsFunc(e.devices(), func(d *device) bool { return d.pausing })) {
				e.heldSince = 0
			} else {
				e.heldSince = cmp.Or(e.heldSince, s.now)
			}
			for _, r := range e.requests {
				s.updateHold(r)
			}
		}
	}
}

// stallsOften reports whether the engine's streams keep stalling on a shared GPU, as they do when a neighbour stretches a
// step of prefill beyond a second. A reserve bridges that like a pause.
func (e *engine) stallsOften(now work.Time) bool {
	return e.stalls.count > 2 && len(e.occupants()) > 1 && e.stalls.recent(now) > 2+maxLate/2*e.model.rate.recent(now)
}

func (s *Scheduler) updateHold(r *request) {
	if hold := r.engine.heldSince != 0; hold != r.held {
		r.held = hold
		s.emit(Hold{r.Request, hold})
	}
}

// neededBy is when a paused request needs its engine awake again, so that its next token is neither late
// nor too long after the last. Its prompt has to be read again first.
func (r *request) neededBy() work.Time {
	if r.stallsAt == 0 {
		return r.deadline
	}
	return min(r.deadline, r.stallsAt).Add(-r.prefill)
}

// bridgesAt estimates when all streams of an awake engine can bridge a pause of some length. A request
// without a token yet gets a moment to produce one. Responses that cannot be paced are not waited for.
func (e *engine) bridgesAt(now work.Time, pause time.Duration) work.Time {
	at := now
	for _, r := range e.requests {
		lasts := r.neededBy()
		if r.late || e.model.computeShare() >= 1 { // It cannot keep its SLO anyway, so only a stall counts.
			lasts = r.stallsAt.Add(-r.prefill)
		}
		if r.tokens == 0 {
			at = max(at, min(r.sent.Add(prefillTurn), now.Add(3*ReportEvery)))
		} else if missing := now.Add(pause).Sub(lasts); r.stallsAt != 0 && missing > 0 {
			at = max(at, now.Add(min(ReportEvery+missing/20, 3*ReportEvery)))
		}
	}
	return at
}

// canBeOnTime reports whether a request that waits for the demand has met its SLOs so far.
func (d demand) canBeOnTime(now work.Time) bool {
	onTime := func(r *request) bool { return !r.late && r.neededBy() > now }
	return slices.ContainsFunc(d.model.queue, onTime) || d.paused != nil && slices.ContainsFunc(d.paused.requests, onTime)
}
