package server

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"
)

// runningHandlers counts the handlers that have not returned. http.Server.Shutdown does not wait for those of
// WebSockets, which write their audit entries last.
type runningHandlers struct{ count atomic.Int64 }

func (h *runningHandlers) track(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.count.Add(1)
		defer h.count.Add(-1)
		next.ServeHTTP(w, r)
	})
}

// wait returns when no handler runs, or ctx ends.
func (h *runningHandlers) wait(ctx context.Context) {
	for h.count.Load() > 0 && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
}
