package cluster

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
)

const (
	// holdTimeout is how long a model request waits for a leader. By default, Sentinel fails over after 30 s.
	holdTimeout = 90 * time.Second
	// leavingHoldLeases bounds that wait, in lease periods, on a server that wants to exit.
	leavingHoldLeases = 5
	// maxPrefetch is the largest body that is read while its request waits, and before it is authenticated.
	maxPrefetch = 256 << 10
	// maxWaited bounds the value of headerWaited, which a client can send too.
	maxWaited = 10 * time.Minute
)

// heldRequest is a model request on its way to a leader. Such requests wait while there is none, because their clients,
// unlike gpupool's own, may not retry.
type heldRequest struct {
	arrived  time.Time // at its first server
	received time.Time // here, or back from this server's gateway
	bodyRead bool      // the connection has no more of it
	retry    bool      // see hold
}

type heldKey struct{}

// heldOf returns nil for a request that cannot wait.
func heldOf(r *http.Request) *heldRequest {
	h, _ := r.Context().Value(heldKey{}).(*heldRequest)
	return h
}

// ServeHTTP implements http.Handler.
func (m *Member) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !apitype.OfModels(r.URL.Path) {
		(*m.activeHandler.Load()).ServeHTTP(w, r)
		return
	}
	h := &heldRequest{arrived: time.Now(), bodyRead: r.ContentLength == 0}
	if waited, err := time.ParseDuration(r.Header.Get(headerWaited)); err == nil && r.Header.Get(headerForwarded) != "" {
		h.arrived = h.arrived.Add(-min(max(waited, 0), maxWaited))
	}
	m.serveHeld(w, r, h)
}

// serveHeld repeats a request until it reaches a leader.
func (m *Member) serveHeld(w http.ResponseWriter, r *http.Request, h *heldRequest) {
	h.received = time.Now()
	again := func(w http.ResponseWriter, r *http.Request) {
		m.serveHeld(w, r, &heldRequest{arrived: h.arrived, bodyRead: true})
	}
	ctx := context.WithValue(r.Context(), heldKey{}, h)
	r = r.WithContext(ctx)
	r.Body = io.NopCloser(r.Body) // A proxy closes the body even if it cannot connect.
	for time.Since(h.received) < m.holdLimit() {
		h.retry = false
		attempt := openai.WithFailover(ctx, openai.Failover{Waited: time.Since(h.arrived), Successor: http.HandlerFunc(again)})
		(*m.activeHandler.Load()).ServeHTTP(w, r.WithContext(attempt))
		if !h.retry {
			return
		}
		h.keepBody(w, r)
		if !sleep(ctx, 100*time.Millisecond) {
			break
		}
	}
	if local := m.localHandler.Load(); local != nil && apitype.AsksModel(r.URL.Path) {
		ctx = openai.WithFailover(context.WithoutCancel(ctx), openai.Failover{Waited: time.Since(h.arrived), Failed: true})
		(*local).ServeHTTP(discard{}, r.WithContext(ctx))
	}
	unavailable("there is no leader: try again in a moment, or check the servers' connection to Redis").ServeHTTP(w, r)
}

func (m *Member) holdLimit() time.Duration {
	if m.leaving.Err() != nil {
		return min(holdTimeout, leavingHoldLeases*m.Lease)
	}
	return holdTimeout
}

// keepBody keeps the wait from using up the client's time to send its body. A small body is read at once, because only
// then does net/http notice that the client gives up.
func (h *heldRequest) keepBody(w http.ResponseWriter, r *http.Request) {
	switch {
	case h.bodyRead:
	case r.ContentLength > 0 && r.ContentLength <= maxPrefetch:
		body, _ := io.ReadAll(r.Body) // After an error, the next read fails too.
		r.Body, h.bodyRead = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body)), true
	default:
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(responseTimeout))
	}
}

// discard is a ResponseWriter without a client.
type discard http.Header

// Header implements http.ResponseWriter.
func (d discard) Header() http.Header { return http.Header(d) }

// WriteHeader implements http.ResponseWriter.
func (discard) WriteHeader(int) {}

func (discard) Write(b []byte) (int, error) { return len(b), nil }

// hold reports whether a request that has reached no leader will be served again. The caller then writes no response.
func hold(r *http.Request) bool {
	h := heldOf(r)
	if h != nil {
		h.retry = true
	}
	return h != nil
}

// leaderless holds the requests that can wait, and refuses the others.
func leaderless(detail string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !hold(r) {
			unavailable(detail).ServeHTTP(w, r)
		}
	})
}
