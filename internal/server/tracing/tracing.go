// Package tracing tells an OpenTelemetry collector what became of each task: one trace a
// task, with a span for each thing that it went through. It is made of the facts that the
// host has published, so nothing waits for it and the core knows nothing of it.
//
// What it keeps is one small record for each unfinished task that is sampled, and a
// bounded number of spans that wait to be sent; beyond that they are dropped and counted.
// A fact costs a lookup and at most a span.
package tracing

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// Options say where traces go. The zero values but for Endpoint and Installation are good.
type Options struct {
	Endpoint     string            // that takes OTLP over HTTP, with its path: http://127.0.0.1:4318/v1/traces
	Headers      map[string]string // of each request
	Sample       float64           // share of the tasks that are traced, where the client does not say
	Installation string            // makes the traces of one installation its own, and the same after a restart
	Resource     map[string]string // who tells this
	Log          *slog.Logger

	batch   time.Duration // that spans wait for others; default 1 s
	timeout time.Duration // of one attempt to send; default 10 s
	retry   time.Duration // for how long one batch is tried; default 30 s
	queue   int           // spans that wait at most; default 4096
}

// Tracer makes spans and sends them.
type Tracer struct {
	o       Options
	ids     ids
	spans   chan *tracepb.Span
	dropped atomic.Uint64
	failing atomic.Bool // spans are being dropped, and the log says so

	tasks *lifecycle.Tracker
	lives map[work.TaskID]*life // under the tracker's lock; nil while another server leads

	sending context.Context //nolint:containedctx // what is being sent ends with it
	giveUp  context.CancelFunc
	last    chan struct{} // closed when what waits is to be sent, and no more
	sent    chan struct{} // closed when the exporter has ended
}

// New makes a Tracer that observes a tracker between Start and Stop. Close ends it.
func New(o Options, tasks *lifecycle.Tracker) *Tracer {
	o.batch, o.queue = cmp.Or(o.batch, time.Second), cmp.Or(o.queue, 4096)
	o.timeout, o.retry = cmp.Or(o.timeout, 10*time.Second), cmp.Or(o.retry, 30*time.Second)
	t := &Tracer{o: o, tasks: tasks, ids: ids{o.Installation, o.Sample}, spans: make(chan *tracepb.Span, o.queue), last: make(chan struct{}), sent: make(chan struct{})}
	t.sending, t.giveUp = context.WithCancel(context.Background())
	tasks.Observe(t.observe)
	go t.export()
	return t
}

// Dropped is how many spans were lost: the collector was away or refused them.
func (t *Tracer) Dropped() uint64 { return t.dropped.Load() }

// Traceparent is what the process of a task at an epoch gets, so that its own spans join
// its trace. The parent is what the client sent, or nothing.
func (t *Tracer) Traceparent(task work.TaskID, epoch uint32, parent string) string {
	x := t.ids.of(task, parent)
	return format(x.trace, t.ids.span(task, epoch, "run", 0), x.sampled)
}

// Close sends what is left, until ctx ends. All facts must have been told.
func (t *Tracer) Close(ctx context.Context) {
	close(t.last)
	select {
	case <-t.sent:
	case <-ctx.Done():
	}
	t.giveUp()
	<-t.sent
}

// put hands a span over to be sent, or drops it: nobody ever waits for a collector.
func (t *Tracer) put(s *tracepb.Span) {
	select {
	case t.spans <- s:
	default:
		t.drop(1, "the export queue is full")
	}
}

// drop counts spans that are lost, and says so when that begins.
func (t *Tracer) drop(n int, why string) {
	t.dropped.Add(uint64(n))
	if !t.failing.Swap(true) {
		t.o.Log.Warn("traces are incomplete: dropping spans until the collector recovers", "endpoint", t.o.Endpoint, "why", why)
	}
}

// recovered says that spans arrive again.
func (t *Tracer) recovered() {
	if t.failing.Swap(false) {
		t.o.Log.Info("the trace collector has recovered", "endpoint", t.o.Endpoint, "dropped", t.Dropped())
	}
}
