package openai

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Failover is what a highly available server knows of a request beyond its gateway's term as the leader.
type Failover struct {
	// Waited is how long the request has waited for this leader, which counts against its SLOs.
	Waited time.Duration
	// Successor serves the request if this gateway's endpoint ends before it has an engine.
	Successor http.Handler
	// Failed says that no leader came in time. The gateway only counts the request.
	Failed bool
}

type failoverKey struct{}

// WithFailover returns the context of a request to a highly available server.
func WithFailover(ctx context.Context, f Failover) context.Context {
	return context.WithValue(ctx, failoverKey{}, f)
}

func failoverOf(ctx context.Context) Failover {
	f, _ := ctx.Value(failoverKey{}).(Failover)
	return f
}

// countUnserved records a request that has been read, and that no leader has served.
func (x *exchange) countUnserved() {
	_, _ = x.prepare() // It finds the model's name. On a follower it then fails, for lack of a catalogue.
	g, name := x.gateway, ""
	if x.model != nil {
		name = x.model.Name
	} else if g.FindStored != nil {
		name = g.FindStored(x.req.model, x.caller.scope())
	}
	if name != "" && (x.model == nil || !x.model.IsSelector()) { // That would mean a route which no selector serves.
		g.record(x.caller, Usage{Model: name, Tenant: x.caller.Tenant, Began: arrivalTime(x.r.Context()), Error: string(work.CodeUnavailable)})
	}
}

// passOn has the next leader answer the request, and account for it.
func (x *exchange) passOn(w http.ResponseWriter, successor http.Handler) {
	r, body := x.r.Clone(x.r.Context()), x.asReceived()
	r.Body, r.ContentLength, r.TransferEncoding = io.NopCloser(body.open()), body.size, nil
	r.Header.Del("Expect")
	if begun := x.client.stopKeepAlive(); !begun {
		clear(w.Header()) // The successor sets the same fields.
		successor.ServeHTTP(w, r)
		return
	}
	x.client.close()
	_ = x.client.conn.SetWriteDeadline(time.Time{}) // Not every ResponseWriter has deadlines.
	stream := &begunStream{ResponseWriter: w, header: http.Header{}}
	successor.ServeHTTP(stream, r)
	if !stream.continues() {
		_ = x.client.fail(parseEngineError(max(stream.status, http.StatusBadRequest), stream.refusal)) // An event can always follow keep-alives.
	}
}

// asReceived returns a body that is equivalent to the client's.
func (x *exchange) asReceived() payload {
	q := &x.req
	if x.selection != nil { // The next leader may choose another target.
		q = x.selection.original
	}
	if x.withURLs != nil { // With its media, it might be over the limit of a body.
		q = x.withURLs
	}
	switch {
	case q != &x.req && q.spool != nil:
		return q.spool.payload("")
	case q.upload != nil:
		return q.upload.payload(q.model)
	case q.spool != nil:
		return q.spool.joined(q.json.encode())
	}
	return payloadOf(q.raw)
}

// begunStream appends a response to an event stream that keep-alives have begun. It holds back any other kind.
type begunStream struct {
	http.ResponseWriter
	header  http.Header
	status  int
	refusal []byte
}

func (s *begunStream) continues() bool {
	return s.status == http.StatusOK && strings.HasPrefix(s.header.Get("Content-Type"), "text/event-stream")
}

// Header implements http.ResponseWriter.
func (s *begunStream) Header() http.Header { return s.header }

// WriteHeader implements http.ResponseWriter.
func (s *begunStream) WriteHeader(status int) { s.status = status }

func (s *begunStream) Write(b []byte) (int, error) {
	s.status = cmp.Or(s.status, http.StatusOK)
	if s.continues() {
		return s.ResponseWriter.Write(b)
	}
	s.refusal = append(s.refusal, b[:min(len(b), maxRead-len(s.refusal))]...)
	return len(b), nil
}

// Unwrap lets http.ResponseController reach the connection.
func (s *begunStream) Unwrap() http.ResponseWriter { return s.ResponseWriter }
