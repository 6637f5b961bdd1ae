package openai

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A refusal is a status for as long as possible. Only a stream that has an engine is begun by keep-alives.
func TestKeepAlive(t *testing.T) {
	for _, c := range []struct {
		name      string
		hasEngine bool
		wait      time.Duration
		status    int
		prefix    string
	}{
		{"a short wait", true, firstKeepAliveDelay - time.Second, 429, `{"type":"error"`},
		{"no GPU", false, 5 * time.Minute, 429, `{"type":"error"`},
		{"a slow start", true, time.Minute, 200, strings.Repeat(": keep-alive\n\n", 3) + "event: error\ndata: "},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := httptest.NewRecorder()
			out := newClient(w, httptest.NewRequest(http.MethodPost, "/v1/messages", nil), new(atomic.Int64))
			out.keepAlive(func() bool { return c.hasEngine })
			time.Sleep(c.wait)
			err := out.fail(Refusal(work.CodeQueueFull, "no GPU", 0))
			out.close()
			if err != nil || w.Code != c.status || !strings.HasPrefix(w.Body.String(), c.prefix) {
				t.Errorf("%s: got %d %q, %v", c.name, w.Code, w.Body, err)
			}
		})
	}
}
