package tracing

import (
	"cmp"
	"slices"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// maxEvents of one span; more are counted.
const maxEvents = 64

// phase is a span that goes on.
type phase struct {
	name    string
	id      []byte
	begun   work.Time
	epoch   uint32
	attrs   []*commonpb.KeyValue
	events  []*tracepb.Span_Event
	dropped uint32
	err     string // why it went wrong; "" = it did not
}

func (p *phase) event(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	if len(p.events) == maxEvents {
		p.dropped++
		return
	}
	p.events = append(p.events, &tracepb.Span_Event{TimeUnixNano: uint64(at), Name: name, Attributes: kept(attrs)})
}

// life is the open spans of a task that has not ended, or still holds resources.
type life struct {
	t    *Tracer
	task *lifecycle.Task
	spec *work.Spec // when the trace began, so that all its spans have the same attributes
	trace

	root    phase
	now     *phase            // nil once the task has ended
	size    *phase            // a resize beside it
	freeing map[uint32]*phase // by epoch
	ran     map[uint32]bool   // epochs that have a run span already
}

// newLife begins the trace of a task. It returns nil if that is not sampled.
func (t *Tracer) newLife(task *lifecycle.Task) *life {
	spec := task.Spec
	l := &life{t: t, task: task, spec: spec, trace: t.ids.of(task.ID, spec.Trace), ran: map[uint32]bool{}, freeing: map[uint32]*phase{}}
	if !l.sampled {
		return nil
	}
	l.root = phase{name: "task", id: t.ids.span(task.ID, 0, "task", 0), begun: task.Submitted, attrs: []*commonpb.KeyValue{
		text("gpupool.name", spec.Name), text("gpupool.request", spec.Request.String()), text("gpupool.priority", spec.Priority.String()),
		text("gpupool.class", string(spec.Class)), number("gpupool.members", int64(spec.Request.Count()))}}
	if task.Array != 0 {
		l.root.attrs = append(l.root.attrs, number("gpupool.array", int64(task.Array)), number("gpupool.array.index", int64(task.Index)))
	}
	return l
}

// follow is newLife for a task whose facts will be observed.
func (t *Tracer) follow(task *lifecycle.Task) *life {
	l := t.newLife(task)
	if l != nil {
		t.lives[task.ID] = l
	}
	return l
}

// newPhase opens a span at the task's epoch. salt tells apart the spans of one name and epoch.
func (l *life) newPhase(at work.Time, name string, salt work.Time, attrs []*commonpb.KeyValue) *phase {
	return &phase{name: name, id: l.t.ids.span(l.task.ID, l.task.Epoch, name, salt), begun: at, epoch: l.task.Epoch, attrs: attrs}
}

// begin ends what goes on, and begins something else.
func (l *life) begin(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	l.end(at)
	salt := at
	if name == "run" && !l.ran[l.task.Epoch] { // the one that the process was told of
		l.ran[l.task.Epoch], salt = true, 0
	}
	l.now = l.newPhase(at, name, salt, attrs)
}

// end ends what goes on.
func (l *life) end(at work.Time) {
	if l.now != nil {
		l.send(l.now, at)
		l.now = nil
	}
}

// is reports whether it goes through one of these.
func (l *life) is(names ...string) bool { return l.now != nil && slices.Contains(names, l.now.name) }

// note adds an event to what goes on, or to the whole.
func (l *life) note(at work.Time, name string, attrs ...*commonpb.KeyValue) {
	cmp.Or(l.now, &l.root).event(at, name, attrs...)
}

// finish ends the whole.
func (l *life) finish(at work.Time, state work.State, why work.Reason) {
	l.end(at)
	l.resized(at, "")
	l.root.attrs = append(l.root.attrs, text("gpupool.state", string(state)), text("gpupool.reason.code", string(why.Code)), text("gpupool.reason", why.Msg))
	if state == work.Failed || state == work.Expired {
		l.root.err = why.Msg
	}
	l.root.epoch = l.task.Epoch
	l.send(&l.root, at)
}

// send hands over a span that has ended.
func (l *life) send(p *phase, at work.Time) {
	s := &tracepb.Span{TraceId: l.trace.trace[:], SpanId: p.id, ParentSpanId: l.root.id, Name: p.name, Kind: tracepb.Span_SPAN_KIND_INTERNAL,
		StartTimeUnixNano: uint64(p.begun), EndTimeUnixNano: uint64(max(at, p.begun)), Events: p.events, DroppedEventsCount: p.dropped,
		Attributes: kept(append([]*commonpb.KeyValue{number("gpupool.task", int64(l.task.ID)), text("gpupool.tenant", l.spec.Tenant), text("gpupool.pool", l.spec.Pool),
			number("gpupool.epoch", int64(p.epoch))}, p.attrs...)), Status: &tracepb.Status{}}
	if p == &l.root {
		s.ParentSpanId = l.parent
		s.Name = cmp.Or(l.spec.Name, "task")
		s.Kind = tracepb.Span_SPAN_KIND_SERVER
	}
	if p.err != "" {
		s.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR, Message: p.err}
	}
	l.t.put(s)
}

func text(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: value}}}
}

func number(key string, n int64) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: n}}}
}

// kept leaves out what says nothing.
func kept(in []*commonpb.KeyValue) (out []*commonpb.KeyValue) {
	for _, kv := range in {
		if s, is := kv.GetValue().GetValue().(*commonpb.AnyValue_StringValue); !is || s.StringValue != "" {
			out = append(out, kv)
		}
	}
	return out
}

// reason is why something is so, for programs and for people.
func reason(r work.Reason) []*commonpb.KeyValue {
	return []*commonpb.KeyValue{text("gpupool.reason.code", string(r.Code)), text("gpupool.reason", r.Msg)}
}
