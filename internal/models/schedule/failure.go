package schedule

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// backoff is a delay that doubles each time.
type backoff struct {
	until work.Time
	count int // times in a row
}

const (
	firstBackoff = 5 * time.Second // It doubles with each failure.
	maxBackoff   = 5 * time.Minute
	maxFailures  = 3 // in a row, after which requests are refused until the backoff ends
)

// fail stops an engine that failed. Its model is tried on another worker at once, and on this one
// after a backoff.
func (s *Scheduler) fail(e *engine, ev Engine) {
	w, m := e.worker, e.model
	if e.want != Cold && !e.retired && !(ev.OutOfMemory && m.resizeAfter(e, ev)) {
		b := w.backoff[m.Name]
		b.until = s.now.Add(min(maxBackoff, firstBackoff<<min(b.count, 10)))
		b.count = b.count + 1
		w.backoff[m.Name] = b
		m.failures, m.lastFailure = m.failures+1, ev.Why
		if m.failures >= maxFailures || ev.Permanent {
			m.brokenUntil = b.until
		}
		s.refuseLoads(m, m.brokenReason())
	}
	s.stop(e)
	if ev.State == Cold {
		s.removeEngine(e)
	}
}

func (m *model) brokenReason() work.Reason {
	return work.Reasonf(work.CodeUnavailable, "model %s does not start: %s", m.Name, m.lastFailure)
}

// resize is how a model's next engine differs from the estimate after one ran out of memory.
type resize struct {
	minKVMiB, maxKVMiB int64
	marginMiB          int64 // booked beyond the measurement, for peaks while it serves
	exclusive          bool  // it starts with all other engines asleep, and is measured
	alone              bool  // it starts with all other engines stopped
	attempts           int
}

const (
	maxResizes = 6
	marginStep = 1024
)

// resizeAfter chooses a remedy for an engine that ran out of GPU memory. It reports false if none is
// left, so that the failure counts.
func (m *model) resizeAfter(e *engine, ev Engine) bool {
	m.attempts++
	if m.attempts > maxResizes {
		return false
	}
	switch {
	case e.kvMiB > 0 && ev.NeedKVMiB > e.kvMiB && ev.NeedKVMiB > m.minKVMiB:
		m.minKVMiB, m.maxKVMiB = ev.NeedKVMiB+ev.NeedKVMiB/50+1, 0
	case e.state == Awake:
		m.marginMiB += marginStep
	case e.awakeMiB > 0:
		m.exclusive = true
	case !m.alone && len(e.occupants()) > 1:
		m.exclusive, m.alone = true, true
	case e.kvMiB > m.memory().RequiredKVMiB():
		m.maxKVMiB = e.kvMiB / 2
	default:
		return false
	}
	return true
}

// StartWait is how long by default a worker gives an engine to start, which may include a download.
const StartWait = 30 * time.Minute

// changeWait is how long any other change may take. Workers give up sooner and report why.
const changeWait = 3 * time.Minute

// changeDeadline is when the worker should have reported on the engine's present change.
func (e *engine) changeDeadline() work.Time {
	if e.want != Cold && (!e.ready || e.reloading) {
		return e.since.Add(cmp.Or(e.model.StartWait, StartWait) + changeWait)
	}
	return e.since.Add(changeWait)
}

// expireChanges gives up on changes that a worker never reported: first on the engine, and on the
// worker if it does not even stop that.
func (s *Scheduler) expireChanges() {
	for _, w := range s.workers {
		for _, e := range slices.Backward(w.engines) {
			switch {
			case e.settled() || w.released || !s.reached(e.changeDeadline()):
			case e.want == Cold:
				s.release(w)
			default:
				s.fail(e, Engine{Why: fmt.Sprintf("it was not %s after %s", e.want, s.now.Sub(e.since))})
			}
		}
	}
}
