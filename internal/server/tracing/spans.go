package tracing

import (
	"cmp"
	"slices"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// maxEvents is the limit for one span. Further events are only counted.
const maxEvents = 64

// phase is an open span.
type phase struct {
	name    string
	id      []byte
	start   work.Time
	epoch   uint32 // the task's epoch, which grows with each placement
	attrs   []*commonpb.KeyValue
	events  []*tracepb.Span_Event
	dropped uint32
	err     string // error message; empty on success
}

func (p *phase) event(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	if len(p.events) == maxEvents {
		p.dropped++
		return
	}
	p.events = append(p.events, &tracepb.Span_Event{TimeUnixNano: uint64(at), Name: name, Attributes: nonEmpty(attrs)})
}

// taskTrace holds the open spans of a task that is unfinished or still holds resources.
//
// The root span covers the task's whole life. Its children are consecutive phases, such as queue, start and run. Spans
// for resizing and for freeing GPUs may overlap those. Each span is exported when it ends.
type taskTrace struct {
	tracer *Tracer
	task   *lifecycle.Task
	spec   *work.Spec // as of the start of the trace, so that all spans have the same attributes
	traceContext

	root       phase
	current    *phase            // nil once the task has ended
	resize     *phase            // an in-place resize, which overlaps the current span
	freeing    map[uint32]*phase // spans for releasing GPUs, by allocation epoch
	hasRunSpan map[uint32]bool   // by epoch
}

// newTaskTrace begins the trace of a task. It returns nil if that is not sampled.
func (t *Tracer) newTaskTrace(task *lifecycle.Task) *taskTrace {
	spec := task.Spec
	tt := &taskTrace{
		tracer:       t,
		task:         task,
		spec:         spec,
		traceContext: t.ids.traceFor(task.ID, spec.Trace),
		hasRunSpan:   map[uint32]bool{},
		freeing:      map[uint32]*phase{},
	}
	if !tt.sampled {
		return nil
	}
	tt.root = phase{
		name:  "task",
		id:    t.ids.span(task.ID, 0, "task", 0),
		start: task.Submitted,
		attrs: []*commonpb.KeyValue{
			stringAttr("gpupool.name", spec.Name),
			stringAttr("gpupool.request", spec.Request.String()),
			stringAttr("gpupool.priority", spec.Priority.String()),
			stringAttr("gpupool.class", string(spec.Class)),
			intAttr("gpupool.members", int64(spec.Request.MemberCount())),
		},
	}
	if task.Array != 0 {
		tt.root.attrs = append(tt.root.attrs, intAttr("gpupool.array", int64(task.Array)),
			intAttr("gpupool.array.index", int64(task.Index)))
	}
	return tt
}

// track starts a task's trace and registers it for later state changes.
func (t *Tracer) track(task *lifecycle.Task) *taskTrace {
	tt := t.newTaskTrace(task)
	if tt != nil {
		t.traces[task.ID] = tt
	}
	return tt
}

// newPhase opens a span at the task's epoch. salt distinguishes spans with the same name and epoch.
func (tt *taskTrace) newPhase(at work.Time, name string, salt work.Time, attrs []*commonpb.KeyValue) *phase {
	return &phase{name: name, id: tt.tracer.ids.span(tt.task.ID, tt.task.Epoch, name, salt), start: at, epoch: tt.task.Epoch, attrs: attrs}
}

// begin ends the current span and opens the next.
func (tt *taskTrace) begin(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	tt.end(at)
	// The start time keeps the IDs of repeated phases apart. An epoch's first run span has the fixed salt 0 instead,
	// because its ID must match the traceparent that the task's process was given.
	salt := at
	if name == "run" && !tt.hasRunSpan[tt.task.Epoch] {
		tt.hasRunSpan[tt.task.Epoch] = true
		salt = 0
	}
	tt.current = tt.newPhase(at, name, salt, attrs)
}

// end ends the current span, if any.
func (tt *taskTrace) end(at work.Time) {
	if tt.current != nil {
		tt.send(tt.current, at)
		tt.current = nil
	}
}

// inPhase reports whether the current span has one of the names.
func (tt *taskTrace) inPhase(names ...string) bool {
	return tt.current != nil && slices.Contains(names, tt.current.name)
}

// addEvent adds an event to the current span, or else to the root.
func (tt *taskTrace) addEvent(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	cmp.Or(tt.current, &tt.root).event(at, name, attrs...)
}

// finish ends the root span and the open phases.
func (tt *taskTrace) finish(at work.Time, state work.State, reason work.Reason) {
	tt.end(at)
	tt.endResize(at, "")
	tt.root.attrs = append(tt.root.attrs, stringAttr("gpupool.state", string(state)))
	tt.root.attrs = append(tt.root.attrs, reasonAttrs(reason)...)
	if state == work.Failed || state == work.Expired {
		tt.root.err = reason.Msg
	}
	tt.root.epoch = tt.task.Epoch
	tt.send(&tt.root, at)
}

// send ends a span and queues it for export.
func (tt *taskTrace) send(p *phase, at work.Time) {
	common := []*commonpb.KeyValue{
		intAttr("gpupool.task", int64(tt.task.ID)),
		stringAttr("gpupool.tenant", tt.spec.Tenant),
		stringAttr("gpupool.pool", tt.spec.Pool),
		intAttr("gpupool.epoch", int64(p.epoch)),
	}
	s := &tracepb.Span{
		TraceId:            tt.traceContext.traceID[:],
		SpanId:             p.id,
		ParentSpanId:       tt.root.id,
		Name:               p.name,
		Kind:               tracepb.Span_SPAN_KIND_INTERNAL,
		StartTimeUnixNano:  uint64(p.start),
		EndTimeUnixNano:    uint64(max(at, p.start)),
		Events:             p.events,
		DroppedEventsCount: p.dropped,
		Attributes:         nonEmpty(append(common, p.attrs...)),
		Status:             &tracepb.Status{},
	}
	if p == &tt.root {
		s.ParentSpanId = tt.parent
		s.Name = cmp.Or(tt.spec.Name, "task")
		s.Kind = tracepb.Span_SPAN_KIND_SERVER
	}
	if p.err != "" {
		s.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR, Message: p.err}
	}
	tt.tracer.enqueue(s)
}

func stringAttr(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: value}}}
}

func intAttr(key string, n int64) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: n}}}
}

// nonEmpty removes attributes with an empty string value.
func nonEmpty(in []*commonpb.KeyValue) (out []*commonpb.KeyValue) {
	for _, kv := range in {
		if s, ok := kv.GetValue().GetValue().(*commonpb.AnyValue_StringValue); !ok || s.StringValue != "" {
			out = append(out, kv)
		}
	}
	return out
}

// reasonAttrs returns the attributes for a reason's code and message.
func reasonAttrs(r work.Reason) []*commonpb.KeyValue {
	return []*commonpb.KeyValue{stringAttr("gpupool.reason.code", string(r.Code)), stringAttr("gpupool.reason", r.Msg)}
}
