package server

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestExitWaitsForHandlers(t *testing.T) {
	for takes, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: shutdownWait} {
		synctest.Test(t, func(t *testing.T) {
			var running runningHandlers
			go running.track(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(takes) })).ServeHTTP(nil, nil)
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), shutdownWait)
			defer cancel()
			began := time.Now()
			running.wait(ctx)
			if got := time.Since(began).Round(time.Second); got != want {
				t.Errorf("waited %s for a handler that takes %s, want %s", got, takes, want)
			}
			time.Sleep(takes)
		})
	}
}
