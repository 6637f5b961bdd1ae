package openai

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

type deadlineRecorder struct {
	http.ResponseWriter
	deadline atomic.Pointer[time.Time]
	calls    atomic.Int64
}

func (r *deadlineRecorder) SetWriteDeadline(t time.Time) error {
	r.deadline.Store(&t)
	r.calls.Add(1)
	return nil
}

func TestWriteDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &deadlineRecorder{}
		d := writeDeadline{conn: http.NewResponseController(w)}
		write := func(takes, pause time.Duration) {
			began := time.Now()
			d.beginWrite()
			time.Sleep(takes)
			if limit := w.deadline.Load().Sub(began); limit < writeTimeout || limit > writeTimeout+deadlineReuse {
				t.Fatalf("a write of %s has %s", takes, limit)
			}
			d.endWrites()
			time.Sleep(pause)
			synctest.Wait()
		}
		for range 1000 {
			write(0, 21*time.Millisecond)
		}
		unittest.Equal(t, "deadlines are shared", w.calls.Load() <= 10, true)
		for _, takes := range []time.Duration{0, time.Second, deadlineReuse, writeTimeout} {
			write(takes, deadlineReuse)
			unittest.Equal(t, "silence has no deadline", w.deadline.Load().IsZero(), true)
		}
		write(0, 0)
		d.setFinal()
		calls := w.calls.Load()
		time.Sleep(time.Hour)
		unittest.Equal(t, "calls after the handler", w.calls.Load(), calls)
	})
}
