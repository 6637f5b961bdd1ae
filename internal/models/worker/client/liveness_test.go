package client

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// A stream outlives its Conn and failed pings for as long as it flows. Once it is silent too, it fails within seconds.
func TestStreamOfALostWorkerIsAborted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		worker := channels{accepted: make(chan net.Conn, 1)}
		c := Connect(t.Context(), worker, runner.ID{}, slog.New(slog.DiscardHandler), nil, nil)
		<-worker.accepted
		go c.Watch(func(context.Context) error { return io.ErrNoProgress }, func(err error) { t.Errorf("reported %v", err) })
		conn, err := c.dial(t.Context(), "tcp", "127.0.0.1:1")
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(10*time.Second, c.Close)
		go func(engine net.Conn) {
			for range 20 {
				time.Sleep(time.Second)
				_, _ = engine.Write([]byte("x"))
			}
		}(<-worker.accepted)
		began := time.Now()
		if got, err := io.ReadAll(conn); len(got) != 20 || err == nil || time.Since(began) > 25*time.Second {
			t.Errorf("read %q in %s: %v", got, time.Since(began), err)
		}
		if _, err := c.dial(t.Context(), "tcp", "127.0.0.1:1"); err == nil {
			t.Error("a retry reaches the lost worker")
		}
	})
}
