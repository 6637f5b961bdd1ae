package server

import (
	"context"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/cluster"
	"github.com/gpupool/gpupool/internal/server/notify"
)

const (
	// drainTimeout is how long open model requests may delay an exit once new ones are held back. The Helm chart
	// allows more than this and schedule.QuietDeadline together, and systemd is asked to.
	drainTimeout = time.Minute

	// A client that has just connected, or just got a response, may be sending a request that an exit would lose.
	firstRequestWait = 2 * time.Second
	nextRequestWait  = 250 * time.Millisecond
)

// drainer tracks what an exit must wait for. http.Server.Shutdown cannot do that: it drops the requests that it has
// not read yet, and waits for streams of logs and events, which never end.
type drainer struct {
	draining atomic.Bool
	open     atomic.Int64 // model requests, each counted until nextRequestWait after its end
	began    sync.Map     // the time at which each open model request arrived
	accepted sync.Map     // the time at which each net.Conn was accepted, until its first request

	member atomic.Pointer[cluster.Member] // nil without high availability
}

func (d *drainer) hasOtherLeader() bool {
	m := d.member.Load()
	return m != nil && m.HasOtherLeader()
}

func (d *drainer) track(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if d.draining.Load() {
			w.Header().Set("Connection", "close") // The client's next request goes to the next server.
		}
		if apitype.AsksModel(r.URL.Path) {
			d.open.Add(1)
			d.began.Store(r, time.Now())
			defer d.began.Delete(r)
			defer time.AfterFunc(nextRequestWait, func() { d.open.Add(-1) })
		}
		next.ServeHTTP(w, r)
	})
}

func (d *drainer) connState(c net.Conn, state http.ConnState) {
	if state == http.StateNew {
		d.accepted.Store(c, time.Now())
	} else {
		d.accepted.Delete(c)
	}
}

func (d *drainer) busy() bool {
	for _, at := range d.accepted.Range {
		if time.Since(at.(time.Time)) < firstRequestWait {
			return true
		}
	}
	return d.open.Load() > 0
}

// awaitQuiet returns once the requests that are open now have ended and no later one has proven long, or at a deadline.
// Later ones do not count while another server leads, since no client then waits for this one to return.
func (d *drainer) awaitQuiet(ctx context.Context) {
	signalled := time.Now()
	hasLongRequest := func() bool {
		for _, value := range d.began.Range {
			if at := value.(time.Time); !at.After(signalled) || time.Since(at) >= schedule.LongRequest && !d.hasOtherLeader() {
				return true
			}
		}
		return false
	}
	for ctx.Err() == nil && time.Since(signalled) < schedule.QuietDeadline && hasLongRequest() {
		time.Sleep(20 * time.Millisecond)
	}
}

// Drain serves until a quiet moment. It then stops accepting TCP connections, and returns when the open model requests
// have finished, at a deadline, or when ctx ends. Everything else keeps running meanwhile, since those requests may need
// a swap or a new worker. A leader with a follower hands over first, and forwards what has no engine yet.
func (s *Server) Drain(ctx context.Context) {
	const limit = schedule.QuietDeadline + drainTimeout
	s.drainer.draining.Store(true)
	if models := s.serving.Load(); models != nil { // The journal takes nothing after a handover, or after this call.
		models.StoreSpending(ctx)
		defer models.StoreSpending(ctx)
	}
	handsOver := false
	if n := s.drainer.open.Load(); n > 0 {
		s.opts.Log.Info("finishing open model requests; a second signal exits at once", "requests", n, "timeout", limit)
		notify.ExtendTimeout(limit + 30*time.Second)
		if member := s.drainer.member.Load(); member != nil {
			handsOver = member.HasStandby(ctx)
			member.Leave()
		}
	}
	if models := s.serving.Load(); models != nil && !handsOver {
		models.Limits.RefuseBacklogs()
	}
	deadline := time.Now().Add(limit)
	s.drainer.awaitQuiet(ctx)
	if !s.drainer.hasOtherLeader() {
		deadline = time.Now().Add(drainTimeout)
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	_ = s.listener.Close() // If systemd holds the socket, new connections wait in its backlog.
	// A request is in neither count for a moment after its header was read, so one idle poll proves nothing.
	for idlePolls := 0; idlePolls < 3 && ctx.Err() == nil; idlePolls++ {
		time.Sleep(5 * time.Millisecond)
		if s.drainer.busy() {
			idlePolls = 0
		}
	}
}
