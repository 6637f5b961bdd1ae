package tracing

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// Start opens the spans of all tracked tasks, before the first fact of a host that leads.
func (t *Tracer) Start(now work.Time) {
	t.tasks.Read(func(tasks map[work.TaskID]*lifecycle.Task) {
		t.lives = map[work.TaskID]*life{}
		for _, task := range tasks { // order: each by itself
			if l := t.follow(task); l != nil {
				l.reopen(now)
			}
		}
	})
}

// Stop forgets all tasks: this server follows another, which exports their spans.
func (t *Tracer) Stop() {
	t.tasks.Read(func(map[work.TaskID]*lifecycle.Task) { t.lives = nil })
}

// reopen opens the spans that were open before a restart. Where the start of one is unknown, it begins
// at the task's last move, and says so.
func (l *life) reopen(now work.Time) {
	t := l.task
	l.root.event(now, "followed again", text("gpupool.state", string(t.State)))
	for _, lease := range t.Leases {
		if lease != t.Lease {
			l.beginFreeing(cmp.Or(t.Ended, t.Queued), lease)
		}
	}
	if t.State == work.Queued {
		l.begin(t.Queued, "queue")
	}
	lease := t.Lease
	if lease == nil {
		return
	}
	l.ran[t.Epoch] = t.Started >= lease.Since // Its run is begun below, or is over.
	guess, guessed := cmp.Or(max(t.Moved, lease.Since), now), text("gpupool.begun", "not before")
	switch {
	case lease.Closing && t.State != work.Yielding:
		l.begin(guess, "stop", guessed)
	case lease.Closing:
		l.begin(guess, "yield", guessed)
	case lease.Any(engine.PhaseCarving):
		l.begin(lease.Since, "carve")
	case lease.Any(engine.PhaseSuspending):
		l.begin(t.Moved, "suspend")
	case t.State == work.Parked && lease.Any(engine.PhaseResuming):
		l.begin(lease.Since, "resume", guessed)
	case t.State == work.Parked && t.Awake:
		l.begin(t.Queued, "wake")
	case t.State == work.Parked:
		l.begin(guess, "parked", guessed)
	case t.State == work.StateRunning:
		l.ran[t.Epoch] = false
		l.begin(t.Started, "run")
	case l.spec.External():
		l.begin(lease.Since, "carve")
	default:
		l.begin(lease.Since, "start", guessed)
	}
	if lease.Resizing {
		l.size = l.newPhase(t.Moved, "resize", t.Moved, nil)
	}
}
