package tracing

import (
	"strings"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// maxSlices is the length of the list of slices in a span.
const maxSlices = 512

// observe turns a fact into spans and events of its task's trace.
func (t *Tracer) observe(c *lifecycle.Change) {
	if _, is := c.Fact.(engine.Submitted); is && t.lives != nil {
		if l := t.follow(c.Task); l != nil {
			l.begin(c.At, "queue")
			if c.Task.Held {
				l.note(c.At, "held")
			}
		}
		return
	}
	l := t.lives[c.Event.Task]
	if l == nil || c.Task == nil {
		return
	}
	l.leaseFact(c)
	l.moveFact(c.At, c.Fact)
	l.remark(c.At, c.Fact)
	if c.Task.Done() {
		delete(t.lives, c.Task.ID)
	}
}

// leaseFact handles the facts about a task's state and its leases.
func (l *life) leaseFact(c *lifecycle.Change) {
	at := c.At
	switch f := c.Fact.(type) {
	case engine.Placed:
		l.placed(at, f)
	case engine.Carved:
		l.note(at, "slices made", number("gpupool.member", int64(f.Owner.Member)))
		l.endCarving(at)
	case engine.Started:
		l.note(at, "started", number("gpupool.member", int64(f.Owner.Member)))
	case engine.Exited:
		attrs := append(reason(f.Exit.Reason()), number("gpupool.member", int64(f.Owner.Member)), number("process.exit.code", int64(f.Exit.Code)))
		l.note(at, "exited", attrs...)
		if !f.Exit.OK() && l.is("run") {
			l.now.err = f.Exit.Reason().Msg
		}
	case engine.Became:
		l.became(at, f, c.Lease)
	case engine.Closing:
		l.closing(at, f)
	case engine.FreeRetry:
		l.note(at, "slices could not be freed", text("gpupool.reason", f.Why))
	case engine.Unclear:
		l.note(at, "whether it runs is not known", text("gpupool.reason", f.Why))
	case engine.Freed:
		if c.Lease != nil && c.Lease.Closing {
			l.endFreeing(at, c.Lease)
		} else { // The task is parked.
			l.note(at, "slices freed", number("gpupool.member", int64(f.Owner.Member)))
		}
	}
}

func (l *life) placed(at work.Time, f engine.Placed) {
	var slices []string
	length := 0
	for _, p := range f.Parts {
		for _, s := range p.Slices {
			if length < maxSlices {
				slices = append(slices, s.String())
				length += len(slices[len(slices)-1]) + 2
			}
		}
	}
	// The decision takes no time in the books of the engine: a span all the same, as
	// it is what is looked for by place and epoch.
	l.begin(at, "placement", text("gpupool.slices", strings.Join(slices, ", ")), number("gpupool.parts", int64(len(f.Parts))))
	l.begin(at, "carve")
	l.endCarving(at)
}

// endCarving begins the next span once all slices are created.
func (l *life) endCarving(at work.Time) {
	switch lease := l.task.Lease; {
	case !l.is("carve") || lease.Any(engine.PhaseCarving):
	case lease.Resumes:
		l.begin(at, "resume")
	case !l.spec.External():
		l.begin(at, "start")
	}
}

// became handles a change of state, by which the task may have left a lease.
func (l *life) became(at work.Time, f engine.Became, left *lifecycle.Lease) {
	if left != nil {
		l.beginFreeing(at, left)
		l.endFreeing(at, left)
	}
	switch f.State {
	case work.Queued:
		l.begin(at, "queue", reason(f.Reason)...)
	case work.Starting: // told by the placement
	case work.StateRunning:
		if !l.is("run") {
			l.begin(at, "run")
		}
	case work.Yielding:
		l.begin(at, "yield", reason(f.Reason)...)
	case work.Parked:
		l.asleep(at)
	default:
		l.finish(at, f.State, f.Reason)
	}
}

// closing begins the end of a lease.
func (l *life) closing(at work.Time, f engine.Closing) {
	if l.is("carve", "start", "resume") && f.Then != work.StateCancel {
		l.now.err = f.Reason.Msg
	}
	if l.is("run") && f.Then == work.Failed {
		l.now.err = f.Reason.Msg
	}
	if !l.is("yield") {
		l.begin(at, "stop", append(reason(f.Reason), text("gpupool.then", string(f.Then)))...)
	}
}

func (l *life) beginFreeing(at work.Time, lease *lifecycle.Lease) {
	l.freeing[lease.Epoch] = &phase{name: "free", id: l.t.ids.span(l.task.ID, lease.Epoch, "free", 0), begun: at, epoch: lease.Epoch}
}

// endFreeing ends the span of a lease once all its parts are freed.
func (l *life) endFreeing(at work.Time, lease *lifecycle.Lease) {
	if p := l.freeing[lease.Epoch]; p != nil && lease.Freed() {
		l.send(p, at)
		delete(l.freeing, lease.Epoch)
	}
}

// moveFact handles the facts about tasks that are suspended, woken and resized.
func (l *life) moveFact(at work.Time, fact engine.Fact) {
	switch f := fact.(type) {
	case engine.Suspending:
		l.begin(at, "suspend", reason(f.Reason)...)
	case engine.Suspended:
		l.asleep(at, number("gpupool.gpu_memory_mib", f.MemMiB))
	case engine.Woken:
		if l.is("parked") {
			l.begin(at, "wake")
		}
		l.note(at, "woken", text("gpupool.by", f.By))
	case engine.Resuming:
		l.begin(at, "resume")
	case engine.Resumed:
		if l.is("suspend", "resume") {
			l.begin(at, "run")
		}
	case engine.MoveFailed:
		l.failed(at, f)
	case engine.Resizing:
		var to []string
		for _, s := range f.Slices {
			to = append(to, s.String())
		}
		l.size = l.newPhase(at, "resize", at, append(reason(f.Reason), text("gpupool.to", strings.Join(to, ", "))))
	case engine.Resized:
		l.resized(at, "")
	}
}

// asleep begins the time without GPUs, once: of a task that could not go on, again.
func (l *life) asleep(at work.Time, attrs ...*commonpb.KeyValue) {
	switch {
	case l.is("parked", "wake"):
	case l.task.Awake:
		l.begin(at, "wake", attrs...)
	default:
		l.begin(at, "parked", attrs...)
	}
}

func (l *life) failed(at work.Time, f engine.MoveFailed) {
	l.note(at, "move failed", text("gpupool.move", string(f.Move)), text("gpupool.reason", f.Why))
	if f.Move == work.MoveResize {
		l.resized(at, f.Why)
	} else if l.is("suspend", "resume", "carve") {
		l.now.err = f.Why
	}
}

func (l *life) resized(at work.Time, why string) {
	if l.size == nil {
		return
	}
	l.size.err = why
	l.send(l.size, at)
	l.size = nil
}

// remark notes what is said about a task while it goes through something.
func (l *life) remark(at work.Time, fact engine.Fact) {
	switch f := fact.(type) {
	case engine.Held:
		l.note(at, map[bool]string{true: "held", false: "released"}[f.On], text("gpupool.by", f.By))
	case engine.Checkpointed:
		l.note(at, "checkpoint")
	case engine.Reserved:
		l.note(at, "reserved", number("gpupool.parts", int64(len(f.Parts))), number("gpupool.victims", int64(len(f.Victims))))
	case engine.Judged:
		l.note(at, "use", text("gpupool.use", string(f.Use.Kind)))
	case engine.Sized:
		size := l.spec.Request.String()
		if f.Request != nil {
			size = f.Request.String()
		}
		l.note(at, "sized", text("gpupool.request", size), text("gpupool.by", f.By))
	case engine.Planned:
		l.note(at, "planned", append(reason(f.Plan.Reason), text("gpupool.move", string(f.Plan.Move)))...)
	case engine.Dropped:
		l.note(at, "plan dropped", text("gpupool.reason", f.Why))
	case engine.Shadowed:
		l.note(at, "would be moved", append(reason(f.Reason), text("gpupool.move", string(f.Move)))...)
	}
}
