package schedule

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func (m *model) hasReadyEngine() bool {
	return slices.ContainsFunc(m.engines, func(e *engine) bool { return e.ready && e.want != Cold })
}

// progresses reports whether the engine's start is under way and getting somewhere.
func (e *engine) progresses() bool { return !e.ready && e.want == Awake && !e.stalled }

func (s *Scheduler) setStalled(ev Stalled) {
	if e := s.engine(ev.Worker, ev.Model); e != nil {
		if e.progresses() {
			e.worker.progressed = s.now
		}
		e.stalled = ev.Stalled
	}
}

// startsProgressed is when the starts that a model's queue waits for last made progress: its own, or those
// that hold the memory which it needs.
func (s *Scheduler) startsProgressed(m *model) (at work.Time) {
	stalled := slices.ContainsFunc(m.engines, func(e *engine) bool { return !e.ready && e.want == Awake && e.stalled })
	for _, w := range s.workers {
		if !w.canRun(m) || len(m.engines) > 0 && !slices.ContainsFunc(m.engines, func(e *engine) bool { return e.worker == w && e.state != Awake }) {
			continue
		}
		if !stalled && slices.ContainsFunc(w.engines, (*engine).progresses) {
			return s.now
		}
		at = max(at, w.progressed)
	}
	return at
}

// mayAbandon reports whether a start may be stopped for a demand. One that requests wait for may only if it
// is clearly slow and makes no progress. Its next attempt gets twice as long, so it completes in the end.
func (s *Scheduler) mayAbandon(e *engine) bool {
	m := e.model
	allowed := max(m.timesOn(e.worker).Start*3/2, m.TTFT) << min(m.abandoned, 10)
	if !e.awaited() || e.stalled && e.loading >= allowed {
		return true
	}
	return e.stalled && e.want == Awake && s.reached(e.since.Add(allowed-e.loading))
}

// startsWillFree reports whether a plan's missing memory is held by starts that requests wait for and that
// should end soon. Waiting for them is then better than stopping sleepers, which would have to start again.
func (s *Scheduler) startsWillFree(on *device, p *plan, missing int64, victims []victim) bool {
	for _, v := range victims {
		if v.ready {
			missing -= v.freesMiB
		}
	}
	for _, e := range on.engines {
		if spent, expected := e.startTimes(s.now); e != p.engine && e.want != Cold && e.awaited() && !e.stalled && spent < 2*expected {
			missing -= e.targetMiB() - e.asleepMiB
		}
	}
	return missing <= 0
}

// slowStart is how long a start runs before other starts may interrupt it.
const slowStart = 90 * time.Second

// Starting returns how long an engine on a worker has been starting, and how long a start is expected
// to take. Both are 0 unless it is starting.
func (s *Scheduler) Starting(now work.Time, id WorkerID, name string) (spent, expected time.Duration) {
	if e := s.engine(id, name); e != nil {
		return e.startTimes(now)
	}
	return 0, 0
}

func (e *engine) startTimes(now work.Time) (spent, expected time.Duration) {
	if e.ready || e.want == Cold {
		return 0, 0
	}
	spent = e.loading
	if e.want == Awake {
		spent += now.Sub(e.since)
	}
	return spent, e.model.timesOn(e.worker).Start
}
