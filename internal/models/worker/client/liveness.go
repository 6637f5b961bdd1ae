package client

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/models/gather"
)

// A node that loses power or its network closes no connection, and TCP takes minutes to give up. So a worker on another
// machine is pinged. Several pings must fail in a row, since a pause of this process can fail one.
const (
	pingInterval   = time.Second
	pingTimeout    = 2 * time.Second
	maxMissedPings = 3
)

// liveness tracks the connections to a worker's engines.
type liveness struct {
	closed  <-chan struct{} // the Conn has been closed
	aborted context.Context // its end closes all connections
	abort   context.CancelCauseFunc
	open    atomic.Int64 // connections and dials
	heard   atomic.Bool  // an engine has sent something since the last ping
}

// Abort is Close, and also fails the requests that the worker's engines have.
func (c *Conn) Abort(cause error) {
	c.Close()
	c.abort(cause)
}

// Watch pings the worker, unless ping is nil. It calls report with the error for as long as the worker is unreachable,
// and with nil when it answers again.
//
// Requests can outlive the Conn. Watch returns after the last, and aborts them if the worker is lost first.
func (c *Conn) Watch(ping func(context.Context) error, report func(error)) {
	tick := time.Tick(pingInterval)
	missed := 0
	check := func() error {
		ctx, cancel := context.WithTimeout(c.aborted, pingTimeout)
		defer cancel()
		missed++
		err := ping(ctx)
		if c.heard.Swap(false) || err == nil {
			missed = 0
		}
		if missed < maxMissedPings {
			return nil
		}
		return err
	}

	for last := error(nil); ping != nil && c.awaitTick(tick); {
		if err := check(); err != nil || last != nil {
			last = err
			report(err)
		}
	}
	<-c.closed
	// The next leader takes each connection for a request, so none may stay idle.
	for c.HTTP.CloseIdleConnections(); c.open.Load() > 0 && c.aborted.Err() == nil; c.HTTP.CloseIdleConnections() {
		<-tick
		if ping == nil {
			continue
		}
		if err := check(); err != nil {
			c.abort(err)
		}
	}
}

// awaitTick reports false if the Conn is closed first.
func (l *liveness) awaitTick(tick <-chan time.Time) bool {
	select {
	case <-tick:
		return true
	case <-l.closed:
		return false
	}
}

// dialWatched returns a connection that Abort closes.
func (c *Conn) dialWatched(ctx context.Context, port int) (net.Conn, error) {
	if err := context.Cause(c.aborted); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.aborted, cancel)()
	c.open.Add(1)
	conn, err := c.programs.Dial(ctx, c.id, port)
	if err != nil {
		c.open.Add(-1)
		return nil, err
	}
	stop := context.AfterFunc(c.aborted, func() { _ = conn.Close() })
	forget := sync.OnceFunc(func() {
		stop()
		c.open.Add(-1)
	})
	return &watchedConn{Conn: gather.NewConn(conn), heard: &c.heard, forget: forget}, nil
}

type watchedConn struct {
	*gather.Conn
	heard  *atomic.Bool
	forget func()
}

func (w *watchedConn) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	if n > 0 {
		w.heard.Store(true)
	}
	return n, err
}

// Close implements net.Conn.
func (w *watchedConn) Close() error {
	w.forget()
	return w.Conn.Close()
}
