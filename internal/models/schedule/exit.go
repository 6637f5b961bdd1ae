package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
)

// exitPhase is how far a worker is on its way out. Each phase overrules those before it.
type exitPhase int

const (
	staying   exitPhase = iota
	surplus             // its class has too many; it serves until its engines have moved, and may yet stay
	vacated             // an engine was unloaded or replaced; if that was its last, it leaves as soon as that has stopped
	draining            // it takes no new requests, and is released once the others have finished
	preempted           // the same, but by a deadline
	released            // the pool has been told to end it
)

// exit is a worker's way out.
type exit struct {
	phase    exitPhase
	since    work.Time // when the phase began
	deadline work.Time // of a preemption; 0 if there is none
	reason   Reason    // why it was last chosen to leave
}

// leave takes a worker on to a phase, unless it is further already. A zero reason keeps the earlier one.
func (w *worker) leave(now work.Time, to exitPhase, why Reason) {
	if to > w.exit.phase {
		w.exit.phase, w.exit.since = to, now
	}
	w.exit.reason = cmp.Or(why, w.exit.reason)
}

// stay takes back one phase, if the worker is in that.
func (w *worker) stay(from exitPhase) {
	if w.exit.phase == from {
		w.exit.phase = staying
	}
}

func (w *worker) isSurplus() bool { return w.exit.phase == surplus }

// schedulable reports whether a worker may be given new requests and engines.
func (w *worker) schedulable() bool { return w.exit.phase < draining }

// noteTaken tells the class's account that a task gets the GPUs of a worker that would have stayed.
func (w *worker) noteTaken() {
	if w.schedulable() {
		w.class.account.NoteTaken()
	}
}

func (s *Scheduler) preempt(w *worker, deadline work.Time) {
	w.noteTaken()
	w.exit.deadline = max(deadline, 1)
	w.leave(s.now, preempted, because(Reclaimed, "its worker, task %d, was preempted or cancelled", w.ID))
}

// retireWorker releases a worker once its requests have finished, and does not replace it until load
// calls for that.
func (s *Scheduler) retireWorker(w *worker, why Reason) {
	w.leave(s.now, draining, why)
	for _, c := range s.classes {
		if c.ownsOrBorrows(w) {
			c.forgoReplacement()
		}
	}
}

// releaseDrained releases a draining or preempted worker once it has no requests, or just before its deadline.
func (s *Scheduler) releaseDrained(c *class) {
	for _, w := range s.workers {
		if w.class != c || w.schedulable() {
			continue
		}
		if w.inFlight == 0 || w.exit.deadline != 0 && s.dueOrSetTimer(w.exit.deadline.Add(-releaseLeadTime)) {
			s.release(w, Reason{})
		}
	}
}

func (s *Scheduler) release(w *worker, why Reason) {
	if w.exit.phase != released {
		s.emit(ReleaseWorker{w.ID})
	}
	w.leave(s.now, released, why)
}
