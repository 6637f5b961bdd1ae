package tracing

import (
	"strings"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// A task is in one phase at a time, and each phase is a span; begin ends the current span and opens the next.
//
// A typical task has the spans "queue", "placement", "carve" (its GPU slices are created), "start", "run" and "stop". A
// task that is stopped for a preemption, a resize or a migration has "yield". Parking, which suspends an idle task and
// lends its GPUs, adds "suspend", "parked", "wake" (it waits for GPUs) and "resume". The spans "free" (its GPUs are
// released) and "resize" can overlap the others.

// maxSlicesAttr limits the slices attribute, in bytes.
const maxSlicesAttr = 512

// observe turns a fact (a journaled state change) into spans and events of its task's trace.
func (t *Tracer) observe(c *lifecycle.Change) {
	if _, ok := c.Fact.(engine.Submitted); ok && t.traces != nil {
		if tt := t.track(c.Task); tt != nil {
			tt.begin(c.At, "queue")
			if c.Task.OnHold {
				tt.addEvent(c.At, "held")
			}
		}
		return
	}
	tt := t.traces[c.Event.Task]
	if tt == nil || c.Task == nil {
		return
	}
	tt.onLeaseFact(c)
	tt.onMoveFact(c.At, c.Fact)
	tt.annotate(c.At, c.Fact)
	if c.Task.Done() {
		delete(t.traces, c.Task.ID)
	}
}

// onLeaseFact handles the facts about a task's state and its leases (GPU allocations).
func (tt *taskTrace) onLeaseFact(c *lifecycle.Change) {
	at := c.At
	switch f := c.Fact.(type) {
	case engine.Placed:
		tt.onPlaced(at, f)
	case engine.SlicesCreated:
		tt.addEvent(at, "slices made", intAttr("gpupool.member", int64(f.Owner.Member)))
		tt.endCreatingSlices(at)
	case engine.Started:
		tt.addEvent(at, "started", intAttr("gpupool.member", int64(f.Owner.Member)))
	case engine.Exited:
		attrs := append(reasonAttrs(f.Exit.Reason()), intAttr("gpupool.member", int64(f.Owner.Member)),
			intAttr("process.exit.code", int64(f.Exit.Code)))
		tt.addEvent(at, "exited", attrs...)
		if !f.Exit.OK() && tt.inPhase("run") {
			tt.current.err = f.Exit.Reason().Msg
		}
	case engine.StateChanged:
		tt.onStateChange(at, f, c.Lease)
	case engine.LeaseClosing:
		tt.onLeaseClosing(at, f)
	case engine.FreeRetry:
		tt.addEvent(at, "slices could not be freed", stringAttr("gpupool.reason", f.Err))
	case engine.ProcessStateUnknown:
		tt.addEvent(at, "whether it runs is not known", stringAttr("gpupool.reason", f.Err))
	case engine.Freed:
		if c.Lease != nil && c.Lease.Closing {
			tt.endFreeing(at, c.Lease)
		} else { // The task is parked.
			tt.addEvent(at, "slices freed", intAttr("gpupool.member", int64(f.Owner.Member)))
		}
	}
}

func (tt *taskTrace) onPlaced(at work.Time, f engine.Placed) {
	var slices []string
	length := 0
	for _, p := range f.Parts { // A part is the allocation of one gang member.
		for _, s := range p.Slices {
			if length < maxSlicesAttr {
				slices = append(slices, s.String())
				length += len(slices[len(slices)-1]) + 2 // including the separator
			}
		}
	}
	// Placement takes no engine time. It still gets a span, so that users can search by slice and epoch.
	tt.begin(at, "placement", stringAttr("gpupool.slices", strings.Join(slices, ", ")), intAttr("gpupool.parts", int64(len(f.Parts))))
	tt.begin(at, "carve")
	tt.endCreatingSlices(at)
}

// endCreatingSlices ends the "carve" span once every gang member has its GPU slices, by opening the next span.
func (tt *taskTrace) endCreatingSlices(at work.Time) {
	switch lease := tt.task.Lease; {
	case !tt.inPhase("carve") || lease.HasPartIn(engine.PhaseCreatingSlices):
		// No slices are being created, or some are still missing.
	case lease.Resumes: // The slices are for a parked task.
		tt.begin(at, "resume")
	case !tt.spec.IsExternalLease(): // An external lease only holds GPUs for a client, and has no command to start.
		tt.begin(at, "start")
	}
}

// onStateChange handles a task's new state. released is the lease that the task gave up with this change, or nil.
func (tt *taskTrace) onStateChange(at work.Time, f engine.StateChanged, released *lifecycle.Lease) {
	if released != nil {
		tt.beginFreeing(at, released)
		tt.endFreeing(at, released)
	}
	switch f.State {
	case work.Queued:
		tt.begin(at, "queue", reasonAttrs(f.Reason)...)
	case work.Starting: // The Placed fact has opened the span.
	case work.StateRunning:
		if !tt.inPhase("run") {
			tt.begin(at, "run")
		}
	case work.Yielding: // being preempted, resized or migrated
		tt.begin(at, "yield", reasonAttrs(f.Reason)...)
	case work.Parked:
		tt.beginParked(at)
	default:
		tt.finish(at, f.State, f.Reason)
	}
}

// onLeaseClosing opens the stop span, and marks the current span as failed if it was cut short.
func (tt *taskTrace) onLeaseClosing(at work.Time, f engine.LeaseClosing) {
	if tt.inPhase("carve", "start", "resume") && f.NextState != work.StateCancelled ||
		tt.inPhase("run") && f.NextState == work.Failed {
		tt.current.err = f.Reason.Msg
	}
	if !tt.inPhase("yield") {
		tt.begin(at, "stop", append(reasonAttrs(f.Reason), stringAttr("gpupool.then", string(f.NextState)))...)
	}
}

func (tt *taskTrace) beginFreeing(at work.Time, lease *lifecycle.Lease) {
	tt.freeing[lease.Epoch] = &phase{
		name:  "free",
		id:    tt.tracer.ids.span(tt.task.ID, lease.Epoch, "free", 0),
		start: at,
		epoch: lease.Epoch,
	}
}

// endFreeing ends the span of a lease once the GPUs of all its gang members are freed.
func (tt *taskTrace) endFreeing(at work.Time, lease *lifecycle.Lease) {
	if p := tt.freeing[lease.Epoch]; p != nil && lease.Freed() {
		tt.send(p, at)
		delete(tt.freeing, lease.Epoch)
	}
}

// onMoveFact handles the facts about a move, which is the engine's term for parking, waking or resizing a task.
func (tt *taskTrace) onMoveFact(at work.Time, fact engine.Fact) {
	switch f := fact.(type) {
	case engine.Suspending:
		tt.begin(at, "suspend", reasonAttrs(f.Reason)...)
	case engine.Suspended:
		tt.beginParked(at, intAttr("gpupool.gpu_memory_mib", f.MemMiB))
	case engine.WakeRequested:
		if tt.inPhase("parked") {
			tt.begin(at, "wake")
		}
		tt.addEvent(at, "woken", stringAttr("gpupool.by", f.By))
	case engine.Resuming:
		tt.begin(at, "resume")
	case engine.Resumed:
		if tt.inPhase("suspend", "resume") {
			tt.begin(at, "run")
		}
	case engine.MoveFailed:
		tt.onMoveFailed(at, f)
	case engine.Resizing:
		var to []string
		for _, s := range f.Slices {
			to = append(to, s.String())
		}
		tt.resize = tt.newPhase(at, "resize", at, append(reasonAttrs(f.Reason), stringAttr("gpupool.to", strings.Join(to, ", "))))
	case engine.Resized:
		tt.endResize(at, "")
	}
}

// beginParked opens the span for the time without GPUs, unless it is open already. A task whose resume fails gets a new
// one.
func (tt *taskTrace) beginParked(at work.Time, attrs ...*commonpb.KeyValue) {
	switch {
	case tt.inPhase("parked", "wake"):
	case tt.task.WakeRequested:
		tt.begin(at, "wake", attrs...)
	default:
		tt.begin(at, "parked", attrs...)
	}
}

func (tt *taskTrace) onMoveFailed(at work.Time, f engine.MoveFailed) {
	tt.addEvent(at, "move failed", stringAttr("gpupool.move", string(f.Move)), stringAttr("gpupool.reason", f.Err))
	if f.Move == work.MoveResizeInPlace {
		tt.endResize(at, f.Err)
	} else if tt.inPhase("suspend", "resume", "carve") {
		tt.current.err = f.Err
	}
}

func (tt *taskTrace) endResize(at work.Time, errMsg string) {
	if tt.resize == nil {
		return
	}
	tt.resize.err = errMsg
	tt.send(tt.resize, at)
	tt.resize = nil
}

// annotate records facts that are span events, and change no phase.
func (tt *taskTrace) annotate(at work.Time, fact engine.Fact) {
	switch f := fact.(type) {
	case engine.HoldChanged:
		tt.addEvent(at, map[bool]string{true: "held", false: "released"}[f.On], stringAttr("gpupool.by", f.By))
	case engine.Checkpointed:
		tt.addEvent(at, "checkpoint")
	case engine.ReservationSet:
		if !f.Renewed {
			tt.addEvent(at, "reserved", intAttr("gpupool.parts", int64(len(f.Parts))), intAttr("gpupool.victims", int64(len(f.ReclaimVictims))))
		}
	case engine.UtilisationClassified:
		tt.addEvent(at, "use", stringAttr("gpupool.use", string(f.Utilisation.Kind)))
	case engine.SizeSet:
		size := tt.spec.Request.String()
		if f.Request != nil {
			size = f.Request.String()
		}
		tt.addEvent(at, "sized", stringAttr("gpupool.request", size), stringAttr("gpupool.by", f.By))
	case engine.RestartPlanned:
		tt.addEvent(at, "planned", append(reasonAttrs(f.PlannedRestart.Reason),
			stringAttr("gpupool.move", string(f.PlannedRestart.Move)))...)
	case engine.RestartCancelled:
		tt.addEvent(at, "plan dropped", stringAttr("gpupool.reason", f.Reason))
	case engine.ShadowDecision:
		tt.addEvent(at, "would be moved", append(reasonAttrs(f.Reason), stringAttr("gpupool.move", string(f.Move)))...)
	}
}
