package server

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

func TestDrain(t *testing.T) {
	for _, c := range []struct {
		path                      string
		takes, secondSignal, want time.Duration
	}{
		{"/v1/events", time.Hour, 0, 0},
		{"/v1/chat/completions", 10 * time.Second, 0, 10 * time.Second},
		{"/v1/chat/completions", time.Hour, 0, schedule.QuietDeadline + drainTimeout},
		{"/v1/chat/completions", time.Hour, time.Second, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, began := &Server{listener: &net.TCPListener{}, opts: Options{Log: slog.New(slog.DiscardHandler)}}, time.Now()
			h := s.drainer.track(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(c.takes) }))
			go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, c.path, http.NoBody))
			ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(c.secondSignal, time.Hour))
			defer cancel()
			synctest.Wait()
			s.Drain(ctx)
			if took := time.Since(began).Truncate(time.Second); took != c.want {
				t.Errorf("%+v: it took %s", c, took)
			}
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequest(http.MethodPost, c.path, http.NoBody))
			if w.Header().Get("Connection") != "close" {
				t.Error("a draining server keeps its connections")
			}
		})
	}
}
