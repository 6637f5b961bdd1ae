package tracing

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// Handler wraps the API to add a span for each request that creates a task or a lease.
func (t *Tracer) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || r.URL.Path != "/v1/tasks" && r.URL.Path != "/v1/leases" {
			next.ServeHTTP(w, r)
			return
		}
		begun := work.TimeOf(time.Now())
		next.ServeHTTP(w, r)
		// On success, the Location header is /v1/tasks/ID or /v1/leases/ID.
		_, number, _ := strings.Cut(strings.TrimPrefix(w.Header().Get("Location"), "/v1/"), "/")
		id, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			return // The request created nothing.
		}
		// The IDs of a trace depend only on the task ID and the traceparent, so a stub of the task is enough to add a
		// span.
		task := &lifecycle.Task{ID: work.TaskID(id), Spec: &work.Spec{Trace: r.Header.Get("Traceparent")}}
		if tt := t.newTaskTrace(task); tt != nil {
			tt.send(tt.newPhase(begun, "submit", begun, nil), work.TimeOf(time.Now()))
		}
	})
}
