package server

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"
)

// These limits protect the server from unauthenticated connections. Package api sets the write deadlines.
const (
	headersWithin = 10 * time.Second
	bodyWithin    = 30 * time.Second
	idleWithin    = 2 * time.Minute
	maxHeaders    = 64 << 10 // bytes
)

// newHTTPServer returns an HTTP server whose requests and streams are cancelled when ctx ends.
func newHTTPServer(ctx context.Context, h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{Handler: boundBody(h), ReadHeaderTimeout: headersWithin, IdleTimeout: idleWithin, MaxHeaderBytes: maxHeaders,
		BaseContext: func(net.Listener) context.Context { return ctx }, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug)}
}

// boundBody sets a read deadline for each request body. It also covers bodies that no handler reads, which
// net/http drains to reuse the connection.
func boundBody(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			until := func(t time.Time) {
				_ = http.NewResponseController(w).SetReadDeadline(t) // Only test recorders lack deadlines.
			}
			until(time.Now().Add(bodyWithin))
			r.Body = &endingBody{ReadCloser: r.Body, ended: func() { until(time.Time{}) }}
		}
		next.ServeHTTP(w, r)
	})
}

// endingBody calls a function when the body reaches EOF.
type endingBody struct {
	io.ReadCloser
	ended func()
}

func (b *endingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		b.ended()
	}
	return n, err
}
