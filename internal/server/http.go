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
	headerTimeout  = 10 * time.Second
	bodyTimeout    = 30 * time.Second
	idleTimeout    = 2 * time.Minute
	maxHeaderBytes = 64 << 10
)

// newHTTPServer returns an HTTP server whose requests and streams are cancelled when ctx ends.
func newHTTPServer(ctx context.Context, h http.Handler, log *slog.Logger) *http.Server {
	// The cause tells the model gateway that the server cut a request, not its client.
	base, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() { cancel(http.ErrServerClosed) })
	return &http.Server{
		Handler:           withBodyTimeout(h),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		BaseContext:       func(net.Listener) context.Context { return base },
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
}

// withBodyTimeout sets a read deadline for each request body. It also covers bodies that no handler reads, which
// net/http drains to reuse the connection.
func withBodyTimeout(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			setDeadline := func(t time.Time) {
				_ = http.NewResponseController(w).SetReadDeadline(t) // Only test recorders lack deadlines.
			}
			setDeadline(time.Now().Add(bodyTimeout))
			r.Body = &eofNotifier{ReadCloser: r.Body, onEOF: func() { setDeadline(time.Time{}) }}
		}
		next.ServeHTTP(w, r)
	})
}

// eofNotifier calls a function when the body reaches EOF.
type eofNotifier struct {
	io.ReadCloser
	onEOF func()
}

func (e *eofNotifier) Read(p []byte) (int, error) {
	n, err := e.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		e.onEOF()
	}
	return n, err
}
