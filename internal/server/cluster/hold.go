package cluster

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// holdTimeout is how long a model request waits for a leader: a minute for the old one's open requests, and an election.
const holdTimeout = 90 * time.Second

// retryKey is the context key of a *bool, which hold sets to have a request served again.
type retryKey struct{}

// ServeHTTP implements http.Handler. Model requests wait while there is no leader, because their clients, unlike
// gpupool's own, may not retry.
func (m *Member) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for began := time.Now(); apitype.OfModels(r.URL.Path) && time.Since(began) < holdTimeout && r.Context().Err() == nil; {
		retry := false
		attempt := r.WithContext(context.WithValue(r.Context(), retryKey{}, &retry))
		attempt.Body = io.NopCloser(r.Body) // A proxy closes the body even if it cannot connect.
		(*m.activeHandler.Load()).ServeHTTP(w, attempt)
		if !retry {
			return
		}
		time.Sleep(100 * time.Millisecond)
		if r.ContentLength != 0 { // The wait must not use up the client's time to send its body.
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(responseTimeout))
		}
	}
	(*m.activeHandler.Load()).ServeHTTP(w, r)
}

// hold reports whether a request that has reached no leader will be served again. The caller then writes no response.
func hold(r *http.Request) bool {
	retry, ok := r.Context().Value(retryKey{}).(*bool)
	if ok {
		*retry = true
	}
	return ok
}

// leaderless holds the requests that can wait, and refuses the others.
func leaderless(detail string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !hold(r) {
			unavailable(detail).ServeHTTP(w, r)
		}
	})
}
